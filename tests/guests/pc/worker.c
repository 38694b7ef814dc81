/* The worker: keeps a machine's disk and memory busy, checks both, and watches its clocks. README.md has its commands.
 *
 * Its partition, in blocks of 4 KiB:
 *
 *     0          "worker\0\0", then how often the machine has booted
 *     1 … RING   block number N lies at 1 + N % RING: N, words that follow from N, their checksum
 *
 * Each block is flushed before the next is written. So whoever finds N must find all of the ring before it, too.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define BLOCK 4096
#define WORDS (BLOCK / 8)
#define RING 256
#define PAGES 2048      /* of memory that are checked and dirtied */
#define PAGES_A_TURN 64
#define PAUSE_MS 50     /* between turns, unless told otherwise: several emulated machines share a processor */
#define TICK_MS 10      /* between two looks at the clocks */

#define VARIABLES "/sys/firmware/efi/efivars/"
#define OWN_VARIABLE VARIABLES "Worker-6f1c0b52-8d0e-4b7a-9c35-2a41d7e0b9f3"
#define SECURE_BOOT VARIABLES "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c"

/* What the worker shares with the commands that ask it. */
static struct {
    _Atomic uint64_t boots, found, flushed, rounds, memerr, dskerr, ioerr, clock_back, gap_ms, pause_ms;
    _Atomic bool verify_disk, verify_memory;
} *state;

static int disk = -1;
static _Alignas(BLOCK) uint64_t block[WORDS], ring[RING][WORDS], memory[PAGES][WORDS];

static void share_state(void) {
    int file = open("/run/worker", O_RDWR | O_CREAT, 0600);
    if (file < 0 || ftruncate(file, sizeof *state)) err(1, "/run/worker");
    state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (state == MAP_FAILED) err(1, "mmap");
}

/* Number 0 is all zeros, as a disk and memory are at first. */
static void fill(uint64_t *words, uint64_t number) {
    uint64_t sum = 0;
    for (int at = 0; at < WORDS - 1; at++) {
        sum += words[at] = number;
        number *= 0x9e3779b97f4a7c15;
    }
    words[WORDS - 1] = sum;
}

static bool holds(const uint64_t *words, uint64_t number) {
    uint64_t sum = 0;
    for (int at = 0; at < WORDS - 1; at++) {
        if (words[at] != number) return false;
        sum += number;
        number *= 0x9e3779b97f4a7c15;
    }
    return words[WORDS - 1] == sum;
}

static off_t place(uint64_t number) { return (1 + number % RING) * BLOCK; }

static bool load(void *into, ssize_t bytes, off_t at) {
    bool done = pread(disk, into, bytes, at) == bytes;
    state->ioerr += !done;
    return done;
}

static bool store_block(off_t at) {
    bool done = pwrite(disk, block, BLOCK, at) == BLOCK && !fdatasync(disk);
    state->ioerr += !done;
    return done;
}

static void check_ring(uint64_t last) {
    /* The oldest may have been half overwritten when the machine died. */
    for (uint64_t number = last; number > 0 && last - number < RING - 1; number--)
        state->dskerr += !holds(ring[number % RING], number);
}

/* If that partition is the worker's: counts this boot, and checks what earlier ones wrote. */
static bool take_up(const char *partition) {
    disk = open(partition, O_RDWR | O_DIRECT);
    if (disk < 0) return false;
    if (!load(block, BLOCK, 0) || memcmp(block, "worker\0", 8)) {
        close(disk);
        disk = -1;
        return false;
    }
    state->boots = ++block[1];
    store_block(0);
    load(ring, sizeof ring, place(0));
    uint64_t last = 0;
    for (int at = 0; at < RING; at++)
        if (ring[at][0] > last && holds(ring[at], ring[at][0])) last = ring[at][0];
    check_ring(last);
    state->flushed = state->found = last;
    return true;
}

static void *work_on_disk(void *unused) {
    for (;; usleep(state->pause_ms * 1000)) {
        uint64_t number = state->flushed + 1;
        fill(block, number);
        if (!store_block(place(number))) continue;
        state->flushed = number;
        /* Every block is read again, late enough for a move to have come between. */
        uint64_t earlier = number > RING / 16 ? number - RING / 16 : number;
        if (load(block, BLOCK, place(earlier))) state->dskerr += !holds(block, earlier);
        if (state->verify_disk) {
            if (load(ring, sizeof ring, place(0))) check_ring(number);
            state->verify_disk = false;
        }
    }
    return unused;
}

static void *work_on_memory(void *unused) {
    for (uint64_t number = 1;; number++) {
        uint64_t *page = memory[number % PAGES];
        state->memerr += !holds(page, number > PAGES ? number - PAGES : 0);
        fill(page, number);
        state->rounds = number / PAGES;
        if (state->verify_memory) {
            for (uint64_t earlier = number; earlier > 0 && number - earlier < PAGES; earlier--)
                state->memerr += !holds(memory[earlier % PAGES], earlier);
            state->verify_memory = false;
        }
        if (number % PAGES_A_TURN == 0) usleep(state->pause_ms * 1000);
    }
    return unused;
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000 + now.tv_nsec;
}

/* The processor's counter is watched beside the kernel's clock, which would hide its step back. */
static _Noreturn void watch_clocks(void) {
    pthread_setschedparam(pthread_self(), SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
    int64_t before_ns = now_ns();
    uint64_t cycles_before = __builtin_ia32_rdtsc();
    for (;;) {
        usleep(TICK_MS * 1000);
        int64_t gap_ns = now_ns() - before_ns;
        uint64_t cycles = __builtin_ia32_rdtsc();
        if (gap_ns < 0 || cycles < cycles_before) state->clock_back++;
        else if ((uint64_t)gap_ns / 1000000 > state->gap_ms) state->gap_ms = gap_ns / 1000000;
        before_ns += gap_ns;
        cycles_before = cycles;
    }
}

/* Prints the first of these partitions that is the worker's, if any is, and goes on in the background. */
static void start(char **partitions) {
    while (*partitions && !take_up(*partitions)) partitions++;
    if (*partitions) dprintf(STDOUT_FILENO, "%s\n", *partitions);
    state->pause_ms = PAUSE_MS;
    if (daemon(0, 0)) err(1, "daemon");
    pthread_t thread;
    if (disk >= 0) pthread_create(&thread, NULL, work_on_disk, NULL);
    pthread_create(&thread, NULL, work_on_memory, NULL);
    watch_clocks();
}

/* Waits until the worker has checked all of its blocks and memory. */
static void verify(void) {
    if (!state->boots) errx(1, "the worker has no disk");
    state->verify_disk = state->verify_memory = true;
    while (state->verify_disk || state->verify_memory) usleep(TICK_MS * 1000);
}

static void print_status(void) {
    printf("boots=%lu found=%lu flushed=%lu rounds=%lu memerr=%lu dskerr=%lu ioerr=%lu clock_back=%lu gap_ms=%lu\n",
           state->boots, state->found, state->flushed, state->rounds, state->memerr, state->dskerr, state->ioerr,
           state->clock_back, state->gap_ms);
}

/* TPM 2.0, part 3 of its specification. All is asked as the owner, whose password is empty. */
#define U16(value) ((value) >> 8 & 0xff), ((value) & 0xff)
#define U32(value) U16((value) >> 16), U16(value)
#define AS_OWNER(code) U16(0x8002), U32(0), U32(code), U32(0x40000001)
#define NO_PASSWORD U32(9), U32(0x40000009), U16(0), 0, U16(0)
#define COUNTER U32(0x01000001)
#define SHA256 U16(0x000b)
#define OWNER_COUNTS_AND_READS U32(0x02020012)
#define ALREADY_DEFINED 0x14c

static const uint8_t *ask_tpm(int tpm, uint8_t *command, uint8_t bytes) {
    static uint8_t answer[64];
    command[5] = bytes;
    if (write(tpm, command, bytes) != bytes || read(tpm, answer, sizeof answer) < 10) err(1, "/dev/tpm0");
    int code = answer[8] << 8 | answer[9];
    if (code && code != ALREADY_DEFINED) errx(1, "the TPM answers %#x", code);
    return answer;
}

static void count_in_tpm(void) {
    uint8_t define[] = {AS_OWNER(0x12a), NO_PASSWORD, U16(0), U16(14), COUNTER, SHA256, OWNER_COUNTS_AND_READS, U16(0), U16(8)};
    uint8_t increment[] = {AS_OWNER(0x134), COUNTER, NO_PASSWORD};
    uint8_t fetch[] = {AS_OWNER(0x14e), COUNTER, NO_PASSWORD, U16(8), U16(0)};
    int tpm = open("/dev/tpm0", O_RDWR);
    if (tpm < 0) err(1, "/dev/tpm0");
    ask_tpm(tpm, define, sizeof define);
    ask_tpm(tpm, increment, sizeof increment);
    uint64_t count;
    memcpy(&count, ask_tpm(tpm, fetch, sizeof fetch) + 16, sizeof count);
    printf("%lu\n", be64toh(count));
}

/* A variable of UEFI as its file has it. */
struct variable {
    uint32_t attributes;
    char value[256];
};
#define NON_VOLATILE_AND_ALWAYS_SEEN 7

/* Empty if there is none. */
static const char *get_variable(const char *path) {
    static struct variable variable;
    int file = open(path, O_RDONLY);
    if (file >= 0 && read(file, &variable, sizeof variable - 1) < 0) err(1, "%s", path);
    return variable.value;
}

static void set_variable(const char *path, const char *word) {
    struct variable variable = {.attributes = NON_VOLATILE_AND_ALWAYS_SEEN};
    snprintf(variable.value, sizeof variable.value, "%s", word);
    /* The kernel makes variables immutable that it does not know. */
    int file = open(path, O_RDONLY);
    if (file >= 0) ioctl(file, FS_IOC_SETFLAGS, &(long){0});
    file = open(path, O_WRONLY | O_CREAT, 0600);
    if (file < 0 || write(file, &variable, sizeof variable.attributes + strlen(variable.value)) < 0) err(1, "%s", path);
}

/* Runs a command unless one of that name has run, and prints `NAME=HEX.` of its output and, as the last byte, its exit code.
 * So who lost the console asks again; and no part of a line, in either direction, passes for a whole one. */
static void run_once(const char *name, const char *hex) {
    char path[64], command[512] = "";
    for (size_t at = 0; *hex != '.'; at++, hex += 2)
        if (at == sizeof command - 1 || !hex[0] || !hex[1] || sscanf(hex, "%2hhx", (uint8_t *)&command[at]) != 1)
            errx(2, "not a whole command");
    snprintf(path, sizeof path, "/run/once-%s", name);
    int output = open(path, O_WRONLY | O_CREAT | O_EXCL, 0600), status = -1;
    if (output >= 0) {
        if (!fork()) {
            dup2(open("/dev/null", O_RDONLY), STDIN_FILENO);
            dup2(output, STDOUT_FILENO);
            dup2(output, STDERR_FILENO);
            execl("/bin/sh", "sh", "-c", command, NULL);
            err(127, "/bin/sh");
        }
        wait(&status);
        dprintf(output, "%c", WIFEXITED(status) ? WEXITSTATUS(status) : 255);
    }
    FILE *kept = fopen(path, "r");
    if (!kept) err(1, "%s", path);
    printf("%s=", name);
    for (int byte; (byte = getc(kept)) != EOF;) printf("%02x", byte);
    puts(".");
}

int main(int count, char **words) {
#define IS(at, word) (count > (at) && !strcmp(words[at], word))
    share_state();
    if (IS(1, "start")) start(words + 2);
    else if (IS(1, "status")) print_status();
    else if (IS(1, "verify")) verify();
    else if (IS(1, "reset")) state->gap_ms = 0;
    else if (IS(1, "pause") && count == 3) state->pause_ms = atoi(words[2]);
    else if (IS(1, "tpm")) count_in_tpm();
    else if (IS(1, "efi") && IS(2, "get")) puts(get_variable(OWN_VARIABLE));
    else if (IS(1, "efi") && IS(2, "set") && count == 4) set_variable(OWN_VARIABLE, words[3]);
    else if (IS(1, "secure-boot")) printf("%d\n", *get_variable(SECURE_BOOT));
    else if (IS(1, "once") && count == 4) run_once(words[2], words[3]);
    else errx(2, "status | verify | reset | pause MS | tpm | efi get | efi set WORD | secure-boot");
    return 0;
}
