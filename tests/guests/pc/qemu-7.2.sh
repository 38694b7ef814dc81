#!/bin/sh
# Unpacks Debian 12's own QEMU, to run beside the installed one and with that one's libraries.
. "$(dirname "$0")/common.sh"

old() { apt-cache madison "$1" | awk '$3 ~ /^1:7\.2/ { print $1 "=" $3; exit }'; }
unpack debian "$(old qemu-system-x86)" "$(old qemu-system-common)" "$(old qemu-system-data)" seabios/bookworm

mkdir -p out/usr/bin out/usr/share
mv debian/usr/bin/qemu-system-x86_64 out/usr/bin
mv debian/usr/lib out/usr
mv debian/usr/share/qemu out/usr/share
cp --dereference --remove-destination debian/usr/share/seabios/* out/usr/share/qemu
find out -xtype l -delete
out/usr/bin/qemu-system-x86_64 --version
