#!/bin/sh
# Copies an exported disk to disk.raw.
exec qemu-img convert -f raw -O raw "$DISK0" disk.raw
