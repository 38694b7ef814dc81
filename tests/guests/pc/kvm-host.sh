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

depmod -b debian "$version"
modprobe -d debian -S "$version" --show-depends -a virtio_pci virtio_net virtio_blk crc32c_generic ext4 \
  9pnet_virtio 9p kvm-amd vhost_net bridge veth >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >out/initramfs
cp "debian/boot/vmlinuz-$version" out/vmlinuz
