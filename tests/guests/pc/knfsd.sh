#!/bin/sh
# Builds a kernel and an initramfs that run Debian's kernel NFS server with its default configuration.
# shellcheck source=/dev/null
. "$(dirname "$0")/common.sh"

kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/^ *Depends: //p' | head -n 1)
version=${kernel#linux-image-}
unpack debian "$kernel" busybox-static nfs-kernel-server nfs-common rpcbind netbase libtirpc-common

for directory in bin sbin dev proc sys run/rpcbind tmp srv modules etc/exports.d var/lib/nfs/v4recovery; do
  mkdir -p "root/$directory"
done
ln -s /run root/var/run
cp debian/bin/busybox root/bin
ln -s busybox root/bin/sh
cp debian/sbin/rpcbind debian/usr/sbin/rpc.mountd debian/usr/sbin/rpc.nfsd debian/usr/sbin/exportfs root/sbin
# The host has these libraries because .ci/packages installs rpcbind.
for program in root/sbin/*; do ldd "$program"; done | grep -o '/[^ ]*' | sort -u | xargs cp --dereference --parents -t root
cp debian/etc/services debian/etc/protocols debian/etc/rpc debian/etc/netconfig debian/usr/share/nfs-common/conffiles/nfs.conf root/etc
touch root/etc/exports root/var/lib/nfs/etab root/var/lib/nfs/rmtab
printf '%s\n' root:x:0:0::/:/bin/sh _rpc:x:100:65534::/run/rpcbind:/bin/false nobody:x:65534:65534::/:/bin/false >root/etc/passwd
printf '%s\n' root:x:0: nogroup:x:65534: >root/etc/group
printf '%s: files\n' passwd group hosts >root/etc/nsswitch.conf
install "$(dirname "$0")/knfsd-init" root/init

depmod -b debian "$version"
modprobe -d debian -S "$version" --show-depends -a virtio_pci virtio_blk virtio_net ext4 nfsd >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >out/initramfs
cp "debian/boot/vmlinuz-$version" out/vmlinuz
