#!/bin/sh
# Makes a disk that boots into a SQLite workload: Debian's cloud kernel, busybox and ledger.c.
# shellcheck source=common.sh
. "$(dirname "$0")/common.sh"

kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/^ *Depends: //p' | head -n 1)
# shellcheck disable=SC2086
unpack debian "$kernel" busybox-static libsqlite3-dev $LOADERS

mkdir -p root/bin root/dev root/proc root/data root/modules
cp debian/bin/busybox root/bin
ln -s /bin/busybox root/bin/sh
cc -static -s -O2 -Wall -pthread -I debian/usr/include -o root/bin/ledger "$recipe/ledger.c" \
  debian/usr/lib/x86_64-linux-gnu/libsqlite3.a -lm
install "$recipe/database-init" root/init

depmod -b debian "${kernel#linux-image-}"
modprobe -d debian -S "${kernel#linux-image-}" --show-depends -a virtio_pci virtio_blk virtio_net virtio-rng >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >initramfs

mke2fs -q -t ext4 -b 4096 -E lazy_itable_init=0 data.ext4 62M >/dev/null
boot_files "debian/boot/vmlinuz-${kernel#linux-image-}" initramfs \
  "console=ttyS0 quiet no_timer_check mitigations=off nokaslr cryptomgr.notests init_on_alloc=0 rodata=off tsc=reliable \
noreplace-smp initcall_blacklist=tracer_init_tracefs,trace_eval_init,init_blk_tracer,crypto_kdf108_init,init_ima,slab_sysfs_init"
disk out/database.qcow2 33 data.ext4
