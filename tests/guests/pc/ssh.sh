#!/bin/sh
# Makes a stand-in for a cloud image that boots in seconds: Debian's cloud kernel, busybox and the Dropbear SSH server.
# shellcheck source=common.sh
. "$(dirname "$0")/common.sh"

kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/^ *Depends: //p' | head -n 1)
# shellcheck disable=SC2086
unpack debian "$kernel" busybox-static dropbear-bin libtomcrypt1 libtommath1 $LOADERS

mkdir -p root/bin root/dev root/proc root/sys root/run root/home root/modules root/etc/dropbear
cp debian/bin/busybox debian/usr/sbin/dropbear root/bin
ln -s /bin/busybox root/bin/sh
unpacked=$PWD/debian/usr/lib/x86_64-linux-gnu
mkdir -p root/lib/x86_64-linux-gnu root/lib64
LD_LIBRARY_PATH=$unpacked ldd root/bin/dropbear | grep -o '/[^ ]*' | xargs cp --dereference -t root/lib/x86_64-linux-gnu
mv root/lib/x86_64-linux-gnu/ld-linux* root/lib64
# The root file system is in memory, and the key must survive a failover.
LD_LIBRARY_PATH=$unpacked debian/usr/bin/dropbearkey -t ed25519 -f root/etc/dropbear/dropbear_ed25519_host_key >/dev/null
install "$recipe/ssh-init" root/init

depmod -b debian "${kernel#linux-image-}"
modprobe -d debian -S "${kernel#linux-image-}" --show-depends -a virtio_pci virtio_blk virtio_net virtio-rng >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >initramfs

boot_files "debian/boot/vmlinuz-${kernel#linux-image-}" initramfs \
  "console=ttyS0 quiet no_timer_check mitigations=off nokaslr cryptomgr.notests tsc=reliable"
disk out/ssh.qcow2 33
