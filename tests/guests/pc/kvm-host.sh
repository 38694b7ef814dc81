#!/bin/sh
# Builds a kernel and an initramfs for an emulated AMD-V host with KVM and vhost-net.
# shellcheck source=/dev/null
. "$(dirname "$0")/common.sh"

kernel=$(apt-cache depends linux-image-amd64 | sed -n 's/^ *Depends: //p' | head -n 1)
version=${kernel#linux-image-}
unpack debian "$kernel" busybox-static

mkdir -p root/bin root/dev root/proc root/host root/modules
cp debian/bin/busybox root/bin
ln -s busybox root/bin/sh
install "$(dirname "$0")/kvm-host-init" root/init

# QEMU's emulated AMD-V fails an assertion if a guest writes CR8 while a virtual interrupt is pending, as OVMF's timer
# handler can. KVM intercepts these writes until svm_update_cr8_intercept turns that off as an optimization, so that
# function gets a return instruction after its 5-byte tracing call. objcopy removes the module's signature.
kvm=debian/lib/modules/$version/kernel/arch/x86/kvm/kvm-amd.ko
objcopy "$kvm"
offset=$(objdump -F --disassemble=svm_update_cr8_intercept "$kvm" | sed -n 's/.*<svm_update_cr8_intercept> (File Offset: \(.*\)):$/\1/p')
printf '\303' | dd of="$kvm" bs=1 seek=$((${offset:?} + 5)) conv=notrunc status=none

depmod -b debian "$version"
modprobe -d debian -S "$version" --show-depends -a virtio_pci virtio_net virtio_blk crc32c_generic ext4 \
  9pnet_virtio 9p kvm-amd vhost_net bridge veth >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >out/initramfs
cp "debian/boot/vmlinuz-$version" out/vmlinuz
