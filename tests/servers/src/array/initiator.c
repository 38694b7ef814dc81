/* Preloaded into a storage broker: stands in for the kernel's SCSI disk driver on one host of the mock array.
 *
 * The directory $MOCK_ARRAY_HOST has the host's entries of /dev and /sys. A file with the sticky bit there is a device
 * node, and its inode is the minor number. The broker makes some system calls without libc, so a seccomp filter traps the
 * I/O on open nodes. Each call becomes one SCSI command; target.rs describes the messages.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <endian.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <scsi/sg.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>
/* This includes linux/fs.h, which must follow sys/mount.h. */
#include <linux/aio_abi.h>

/* Open nodes move to descriptors from here on, because a filter can tell them apart only by their numbers. */
#define FIRST_NODE_FD 900
#define MAJOR 4000
#define SECTOR_BYTES 512
#ifndef BLKDISCARD
#define BLKDISCARD _IO(0x12, 119)
#endif

enum { READ_16 = 0x88, WRITE_16 = 0x8a, SYNCHRONIZE_CACHE_16 = 0x91, WRITE_SAME_16 = 0x93 };
enum { GOOD = 0, CHECK_CONDITION = 2, RESERVATION_CONFLICT = 0x18, TIMED_OUT = 0xff };
enum { DID_TIME_OUT = 3 };

struct request {
    uint32_t minor, timeout_ms, sent_bytes, received_bytes;
    uint8_t cdb[16];
};

struct reply {
    uint8_t status, sense_key, code, qualifier;
};

static const char *root;
static struct sockaddr_un target = {.sun_family = AF_UNIX};

static const char *on_host(const char *path, char moved[PATH_MAX]) {
    const char *prefixes[] = {"/dev/mock", "/sys/dev/block/4000:"};
    for (int at = 0; path && at < 2; at++)
        if (!strncmp(path, prefixes[at], strlen(prefixes[at]))) {
            snprintf(moved, PATH_MAX, "%s%s", root, path);
            return moved;
        }
    return path;
}

static bool is_node(mode_t mode) { return S_ISREG(mode) && mode & S_ISVTX; }

char *realpath(const char *path, char *resolved) {
    char moved[PATH_MAX];
    __typeof__(realpath) *original = dlvsym(RTLD_NEXT, "realpath", "GLIBC_2.3");
    return original(on_host(path, moved), resolved);
}

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *status) {
    char moved[PATH_MAX];
    int result = syscall(SYS_statx, directory, on_host(path, moved), flags, mask, status);
    if (!result && is_node(status->stx_mode)) {
        status->stx_mode = S_IFBLK | 0600;
        status->stx_rdev_major = MAJOR;
        status->stx_rdev_minor = status->stx_ino;
    }
    return result;
}

int open64(const char *path, int flags, ...) {
    char moved[PATH_MAX];
    struct stat status;
    va_list rest;
    va_start(rest, flags);
    int file = syscall(SYS_openat, AT_FDCWD, on_host(path, moved), flags, va_arg(rest, mode_t));
    va_end(rest);
    if (file < 0 || fstat(file, &status) || !is_node(status.st_mode)) return file;
    bool is_busy = flags & O_EXCL && fcntl(file, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK});
    int node = is_busy ? -1 : fcntl(file, F_DUPFD_CLOEXEC, FIRST_NODE_FD);
    close(file);
    if (is_busy) errno = EBUSY;
    return node;
}

static bool transfer(int stream, bool sends, void *data, size_t bytes) {
    for (size_t done = 0; done < bytes;) {
        char *rest = (char *)data + done;
        ssize_t count = TEMP_FAILURE_RETRY(sends ? send(stream, rest, bytes - done, MSG_NOSIGNAL)
                                                 : recv(stream, rest, bytes - done, 0));
        if (count <= 0) return false;
        done += count;
    }
    return true;
}

struct command {
    struct request request;
    void *data;
    struct reply reply;
};

static void exchange(int stream, struct command *it) {
    bool is_answered = !TEMP_FAILURE_RETRY(connect(stream, (struct sockaddr *)&target, sizeof target)) &&
                       transfer(stream, true, &it->request, sizeof it->request) &&
                       transfer(stream, true, it->data, it->request.sent_bytes) &&
                       transfer(stream, false, &it->reply, sizeof it->reply) &&
                       (it->reply.status != GOOD || transfer(stream, false, it->data, it->request.received_bytes));
    close(stream);
    if (!is_answered) it->reply = (struct reply){.status = TIMED_OUT};
}

/* A real device needs no descriptor per command, so this thread takes an empty table of its own. */
static void *exchange_without_descriptors(void *command) {
    if (close_range(0, ~0U, CLOSE_RANGE_UNSHARE)) err(1, "mock array: cannot free a descriptor");
    exchange(socket(AF_UNIX, SOCK_STREAM, 0), command);
    return NULL;
}

static struct reply execute(int node, struct request request, void *data) {
    struct stat status;
    pthread_t thread;
    if (fstat(node, &status) || !is_node(status.st_mode)) errx(1, "mock array: descriptor %d is not a device", node);
    request.minor = status.st_ino;
    struct command command = {request, data};
    int stream = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (stream >= 0)
        exchange(stream, &command);
    else if (pthread_create(&thread, NULL, exchange_without_descriptors, &command) || pthread_join(thread, NULL))
        errx(1, "mock array: cannot start a thread");
    return command.reply;
}

/* Returns the result of the system call. It never times out, like multipath with queue_if_no_path. */
static long block_io(int node, uint8_t operation, void *data, uint64_t offset, uint64_t bytes) {
    if ((offset | bytes | (uintptr_t)data) % SECTOR_BYTES) return -EINVAL;
    struct request request = {
        .sent_bytes = operation == WRITE_16 ? bytes : 0,
        .received_bytes = operation == READ_16 ? bytes : 0,
        .cdb = {operation},
    };
    memcpy(request.cdb + 2, &(uint64_t){htobe64(offset / SECTOR_BYTES)}, 8);
    memcpy(request.cdb + 10, &(uint32_t){htobe32(bytes / SECTOR_BYTES)}, 4);
    uint8_t status = execute(node, request, data).status;
    if (status != GOOD) return status == RESERVATION_CONFLICT ? -EBADE : -EIO;
    return request.sent_bytes + request.received_bytes;
}

static long pass_through(int node, sg_io_hdr_t *header) {
    struct request request = {
        .timeout_ms = header->timeout,
        .sent_bytes = header->dxfer_direction == SG_DXFER_TO_DEV ? header->dxfer_len : 0,
        .received_bytes = header->dxfer_direction == SG_DXFER_FROM_DEV ? header->dxfer_len : 0,
    };
    if (header->cmd_len > sizeof request.cdb) return -EINVAL;
    memcpy(request.cdb, header->cmdp, header->cmd_len);
    struct reply reply = execute(node, request, header->dxferp);
    header->status = reply.status == TIMED_OUT ? GOOD : reply.status;
    header->host_status = reply.status == TIMED_OUT ? DID_TIME_OUT : 0;
    /* The fixed format of sense data. */
    uint8_t sense[18] = {0x70, [2] = reply.sense_key, [7] = 10, [12] = reply.code, reply.qualifier};
    size_t bytes = reply.status == CHECK_CONDITION ? sizeof sense : 0;
    header->sb_len_wr = bytes < header->mx_sb_len ? bytes : header->mx_sb_len;
    memcpy(header->sbp, sense, header->sb_len_wr);
    return 0;
}

/* An AIO context is the address of a pipe for its events. Each request runs on its own thread. */
struct job {
    int *context;
    struct iocb block;
};

/* Holds back an event until its eventfd is signaled, because the broker may close that as soon as it has the event. */
static pthread_mutex_t reporting = PTHREAD_MUTEX_INITIALIZER;

static void *run_job(void *argument) {
    struct job *job = argument;
    struct iocb *it = &job->block;
    bool writes = it->aio_lio_opcode == IOCB_CMD_PWRITE;
    struct io_event event = {.data = it->aio_data};
    if (it->aio_fildes >= FIRST_NODE_FD)
        event.res = block_io(it->aio_fildes, writes ? WRITE_16 : READ_16, (void *)it->aio_buf, it->aio_offset, it->aio_nbytes);
    else if ((event.res = syscall(writes ? SYS_pwrite64 : SYS_pread64, it->aio_fildes, it->aio_buf, it->aio_nbytes, it->aio_offset)) < 0)
        event.res = -errno;
    pthread_mutex_lock(&reporting);
    if (write(job->context[1], &event, sizeof event) < 0 || eventfd_write(it->aio_resfd, 1))
        err(1, "mock array: cannot report an event");
    pthread_mutex_unlock(&reporting);
    free(job);
    return NULL;
}

/* Accepts only the first request of a call, as the kernel may. */
static long submit(int *context, struct iocb **blocks) {
    pthread_t thread;
    struct job *job = malloc(sizeof *job);
    *job = (struct job){context, *blocks[0]};
    if (pthread_create(&thread, NULL, run_job, job)) errx(1, "mock array: cannot start a thread");
    pthread_detach(thread);
    return 1;
}

static long emulate(int call, long first, long second, long third, long fourth) {
    int node = first, *context = (int *)first;
    switch (call) {
    case SYS_io_setup: {
        char marker[PATH_MAX];
        snprintf(marker, sizeof marker, "%s/refuse-aio", root);
        if (!unlink(marker)) return -EAGAIN;
        return pipe2(*(int **)second = malloc(2 * sizeof(int)), O_CLOEXEC | O_NONBLOCK) ? -errno : 0;
    }
    case SYS_io_submit: return submit(context, (struct iocb **)third);
    case SYS_io_getevents: {
        pthread_mutex_lock(&reporting);
        ssize_t bytes = read(context[0], (void *)fourth, third * sizeof(struct io_event));
        pthread_mutex_unlock(&reporting);
        return bytes < 0 ? 0 : bytes / sizeof(struct io_event);
    }
    case SYS_io_destroy:
        close(context[0]);
        close(context[1]);
        free(context);
        return 0;
    case SYS_pread64: return block_io(node, READ_16, (void *)second, fourth, third);
    case SYS_pwrite64: return block_io(node, WRITE_16, (void *)second, fourth, third);
    case SYS_fallocate: return block_io(node, WRITE_SAME_16, NULL, third, fourth);
    case SYS_fdatasync: return block_io(node, SYNCHRONIZE_CACHE_16, NULL, 0, 0);
    }
    if ((unsigned)second == SG_IO) return pass_through(node, (sg_io_hdr_t *)third);
    if ((unsigned)second == BLKDISCARD)
        return block_io(node, WRITE_SAME_16, NULL, ((uint64_t *)third)[0], ((uint64_t *)third)[1]);
    if ((unsigned)second != BLKSSZGET) return -ENOTTY;
    *(int *)third = SECTOR_BYTES;
    return 0;
}

static void on_trap(int signal, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    int saved = errno;
    registers[REG_RAX] =
        emulate(info->si_syscall, registers[REG_RDI], registers[REG_RSI], registers[REG_RDX], registers[REG_R10]);
    errno = saved;
}

__attribute__((constructor)) static void start(void) {
    if (!(root = getenv("MOCK_ARRAY_HOST"))) errx(1, "mock array: MOCK_ARRAY_HOST is not set");
    snprintf(target.sun_path, sizeof target.sun_path, "%s/../target.sock", root);
#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define TRAP(call) BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_##call, 0, 1), BPF_STMT(BPF_RET, SECCOMP_RET_TRAP)
#define ALLOW BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW)
    struct sock_filter filter[] = {
        LOAD(nr), TRAP(io_setup), TRAP(io_submit), TRAP(io_getevents), TRAP(io_destroy),
        LOAD(args[0]), BPF_JUMP(BPF_JMP | BPF_JGE, FIRST_NODE_FD, 1, 0), ALLOW,
        LOAD(nr), TRAP(pread64), TRAP(pwrite64), TRAP(fallocate), TRAP(fdatasync), TRAP(ioctl), ALLOW,
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (sigaction(SIGSYS, &(struct sigaction){.sa_sigaction = on_trap, .sa_flags = SA_SIGINFO}, NULL) ||
        prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program))
        err(1, "mock array: cannot trap system calls");
}
