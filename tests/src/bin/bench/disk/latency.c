/* Adds a fixed latency to any number of concurrent requests, on kernels without netem and dm-delay.
 *
 *   latency MICROSECONDS tun NAME    returns each packet that is routed to a new TUN device
 *   latency MICROSECONDS file PATH   mounts a sparse 1 TiB file in memory over PATH, with FUSE
 *
 * It prints a line when it is ready. Flushes of the file are free, as on an array with a protected cache: a loop device
 * would hold all other requests during a slow one. */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define FILE_BYTES (1L << 40)
enum { QUEUE = 4096, REQUEST_BYTES = 1 << 20, PARALLEL_DIRECT_WRITES = 1 << 6 };

/* A message for the device. It owns its first part, and the second points into the file. */
static struct message { long due_ns; struct iovec parts[2]; } queue[QUEUE];
static unsigned head, tail;
static long due_ns;
static char *file;

static long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000 + now.tv_nsec;
}

static void send_later(const void *start, size_t bytes, struct iovec data) {
    void *copy = malloc(bytes);
    if (!copy) err(1, "cannot queue a message");
    queue[tail++ % QUEUE] = (struct message){due_ns, {{memcpy(copy, start, bytes), bytes}, data}};
}

static void answer(struct fuse_in_header *request) {
    struct { struct fuse_out_header header; char body[256]; } reply = {{.unique = request->unique}, {0}};
    size_t bytes = sizeof reply.header;
    struct iovec data = {0};
    /* A read has the same layout. The loop device keeps both within the file. */
    struct fuse_write_in *io = (void *)(request + 1);
    struct fuse_fallocate_in *hole = (void *)io;
#define BODY(T, ...) (memcpy(reply.body, &(struct T){__VA_ARGS__}, sizeof(struct T)), bytes += sizeof(struct T))
    switch (request->opcode) {
    case FUSE_INIT:
        BODY(fuse_init_out, .major = 7, .minor = 31, .flags = FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
             .max_background = QUEUE, .congestion_threshold = QUEUE, .max_write = REQUEST_BYTES, .max_pages = 256);
        break;
    case FUSE_GETATTR:
        BODY(fuse_attr_out, .attr_valid = 86400, .attr = {.ino = 1, .size = FILE_BYTES, .mode = 0100600, .nlink = 1});
        break;
    case FUSE_OPEN: BODY(fuse_open_out, .open_flags = FOPEN_DIRECT_IO | PARALLEL_DIRECT_WRITES); break;
    case FUSE_STATFS: BODY(fuse_statfs_out, .st.bsize = 4096); break;
    case FUSE_READ: data = (struct iovec){file + io->offset, io->size}; break;
    case FUSE_WRITE:
        memcpy(file + io->offset, io + 1, io->size);
        BODY(fuse_write_out, .size = io->size);
        break;
    case FUSE_FALLOCATE:
        if ((hole->offset | hole->length) % 4096) memset(file + hole->offset, 0, hole->length);
        else if (madvise(file + hole->offset, hole->length, MADV_DONTNEED)) reply.header.error = -errno;
        break;
    case FUSE_FORGET:
    case FUSE_INTERRUPT: return;
    default: reply.header.error = -ENOSYS;
    }
    reply.header.len = bytes + data.iov_len;
    send_later(&reply, bytes, data);
}

static int mount_file(const char *path) {
    char options[99];
    int device = open("/dev/fuse", O_RDWR | O_NONBLOCK);
    file = mmap(0, FILE_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    sprintf(options, "fd=%d,rootmode=100000,user_id=0,group_id=0,allow_other", device);
    if (device < 0 || file == MAP_FAILED || mount("latency", path, "fuse", 0, options)) err(1, "cannot mount %s", path);
    return device;
}

static int create_tun(const char *name) {
    /* With the header and the offload, nobody computes checksums. */
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM))
        err(1, "cannot create %s", name);
    return device;
}

int main(int count, char **arguments) {
    static _Alignas(8) char input[REQUEST_BYTES + 8192];
    if (count != 4) errx(2, "usage: latency MICROSECONDS tun|file NAME");
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1);
    long latency_ns = atol(arguments[1]) * 1000;
    int device = strcmp(arguments[2], "tun") ? mount_file(arguments[3]) : create_tun(arguments[3]);
    dprintf(1, "ready\n");
    for (;;) {
        for (; head != tail && queue[head % QUEUE].due_ns <= now_ns(); head++) {
            /* ENOENT means that the request was interrupted. */
            if (writev(device, queue[head % QUEUE].parts, 2) < 0 && errno != ENOENT) err(1, "cannot reply");
            free(queue[head % QUEUE].parts[0].iov_base);
        }
        if (tail - head == QUEUE) continue;
        long bytes = read(device, input, sizeof input);
        if (bytes > 0) {
            due_ns = now_ns() + latency_ns;
            if (file) answer((void *)input);
            else send_later(input, bytes, (struct iovec){0});
        } else if (errno == EAGAIN) {
            long wait_ns = queue[head % QUEUE].due_ns - now_ns();
            struct timespec wait = {0, wait_ns > 0 ? wait_ns : 0};
            ppoll(&(struct pollfd){device, POLLIN, 0}, 1, head == tail ? NULL : &wait, NULL);
        } else {
            err(1, "cannot read a request");
        }
    }
}
