/* Preloaded into smbd: delays large writes by the milliseconds in the file SITE/delay. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

/* Tokens and the server's own records are smaller. */
#define DELAYED_BYTES_MIN 4096
#define STEP_MS 5

/* In fault.c. */
int baton_fails(const char *call, int file);

static long delay_ms(void) {
    char text[24] = {0};
    int file = open(SITE "delay", O_RDONLY);
    if (file < 0)
        return 0;
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    return length > 0 ? atol(text) : 0;
}

ssize_t pwrite64(int file, const void *data, size_t length, off64_t offset) {
    static __typeof__(pwrite64) *original;
    if (!original)
        original = dlsym(RTLD_NEXT, "pwrite64");
    for (long waited = 0; length >= DELAYED_BYTES_MIN && waited < delay_ms(); waited += STEP_MS) {
        if (waited == 0)
            close(creat(SITE "delayed", 0666));
        usleep(STEP_MS * 1000);
    }
    return baton_fails("pwrite", file) ? -1 : original(file, data, length, offset);
}

ssize_t pwrite(int file, const void *data, size_t length, off_t offset) {
    return pwrite64(file, data, length, offset);
}
