/* Preloaded into smbd: fails one call on one file. The file SITE/fault holds "CALL INODE STATUS". */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* No file system returns this. */
#define INJECTED_ERRNO EDOTDOT

static _Atomic unsigned injected_status;

int baton_fails(const char *call, int file) {
    FILE *fault = fopen(SITE "fault", "r");
    if (!fault)
        return 0;
    char failing[16];
    unsigned long inode;
    unsigned status;
    struct stat found;
    int fields = fscanf(fault, "%15s %lu %u", failing, &inode, &status);
    fclose(fault);
    if (fields != 3 || strcmp(call, failing) || fstat(file, &found) || found.st_ino != inode)
        return 0;
    injected_status = status;
    errno = INJECTED_ERRNO;
    return 1;
}

int fsync(int file) {
    __typeof__(fsync) *original = dlsym(RTLD_NEXT, "fsync");
    return baton_fails("fsync", file) ? -1 : original(file);
}

/* Replaces Samba's translation, in which no errno leads to the statuses of Windows. */
unsigned map_nt_error_from_unix(int error) {
    unsigned (*original)(int) = dlsym(RTLD_NEXT, "map_nt_error_from_unix");
    return error == INJECTED_ERRNO ? injected_status : original(error);
}
