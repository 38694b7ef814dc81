/* A BIOS guest that loads its virtio boot disk. It has no operating system and halts while it waits, so that an emulated
 * CPU is not the bottleneck. It obeys the power button.
 *
 * Serial command: "OPERATION KIB DEPTH MILLISECONDS SPAN_MIB\n". The span is a power of two, and follows the first MiB.
 * Reply: "= REQUESTS MICROSECONDS ERRORS ;". The time includes the last flush. */
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned u32;
typedef unsigned long long u64;

/* The boot sector loads the rest, and enters protected mode. Every interrupt only ends a halt. */
asm(".code16; .globl _start\n"
    "_start: xor %ax,%ax; mov %ax,%ds; mov %ax,%ss; mov $0x7c00,%sp\n"
    "  mov $sectors,%si; mov $0x42,%ah; int $0x13\n"
    "  cli; mov $2,%al; out %al,$0x92; lgdt gdt; mov $0x11,%eax; mov %eax,%cr0; ljmp $8,$flat\n"
    ".code32\n"
    "flat: mov $16,%ax; mov %ax,%ds; mov %ax,%es; mov %ax,%ss; mov $0x80000,%esp; call run\n"
    "wake: push %eax; mov $0x20,%al; out %al,$0xa0; out %al,$0x20; pop %eax; andl $~0x200,8(%esp); iret\n"
    "sectors: .word 16,31,0x7e00,0; .quad 1\n"
    "gdt: .word 23; .long gdt; .word 0; .quad 0xcf9b000000ffff,0xcf93000000ffff\n"
    ".org 510; .word 0xaa55");

#define OUT(T, port, value) asm volatile("out %0,%w1" ::"a"((T)(value)), "d"(port) : "memory")
#define IN(T, port) ({ T in; asm volatile("in %w1,%0" : "=a"(in) : "d"(port) : "memory"); in; })
#define HALT() asm volatile("sti; hlt; cli" ::: "memory")
#define VIRTIO(T, offset) (*(volatile T *)(state->registers + (offset)))

enum operation { READ, WRITE, FLUSHED_WRITE };
enum request_type { TYPE_READ = 0, TYPE_WRITE = 1, TYPE_FLUSH = 4 };
enum descriptor_flag { NEXT = 1, DEVICE_WRITES = 2, INDIRECT = 4 };
enum port { PIT = 0x40, SERIAL = 0x3f8, PM_STATUS = 0x600, PM_ENABLE = 0x602, PM_CONTROL = 0x604, PM_TIMER = 0x608 };
/* Offsets in BAR 4, as QEMU lays it out. */
enum virtio_register {
    FEATURE_SELECT = 8, FEATURES = 12, STATUS = 20, QUEUE_SELECT = 22, QUEUE_SIZE = 24, QUEUE_ENABLE = 28,
    QUEUE_TABLE = 32, QUEUE_AVAILABLE = 40, QUEUE_USED = 48, INTERRUPT = 0x1000, NOTIFY = 0x3000,
};
enum { SLOTS = 128, MIB = 1 << 20, WRITE_BUFFER = 4 * MIB, READ_BUFFERS = 5 * MIB, POWER_BUTTON = 0x100 };
/* An odd stride visits every block once per pass, and gives QEMU no neighbors to merge. */
enum { STRIDE = 20251 };

struct descriptor { u64 address; u32 length; u16 flags, next; };
struct request { struct descriptor parts[3]; u64 type, sector; u8 status; } __attribute__((aligned(16)));

/* Far from the code, because an emulator is slow to write a page that it has translated. */
static volatile struct {
    struct descriptor table[SLOTS];
    struct request requests[SLOTS];
    struct { u16 flags, index, ring[SLOTS], event; } available;
    struct { u16 flags, index; struct { u32 slot, length; } ring[SLOTS]; u16 event; } used;
    u64 idt[256];
    u32 registers, block, cycles_per_us, errors;
    u16 seen;
} *const state = (void *)(2 * MIB);

static u64 cycles(void) { return __builtin_ia32_rdtsc(); }

static u32 divide(u64 dividend, u32 divisor) {
    asm("divl %1" : "+A"(dividend) : "c"(divisor));
    return dividend;
}

/* Halts for one countdown of the PIT, 55 ms. */
static void pause(void) {
    OUT(u8, PIT + 3, 0x30);
    OUT(u8, PIT, 0xff);
    OUT(u8, PIT, 0xff);
    do {
        VIRTIO(u8, INTERRUPT);
        HALT();
        OUT(u8, PIT + 3, 0xe2);
    } while (!(IN(u8, PIT) & 0x80));
}

/* Reads both clocks, and keeps the attempt that the host interrupted least. */
static u64 read_clocks(u32 *pm_ticks) {
    u64 shortest = -1, at = 0;
    for (int attempt = 0; attempt < 16; attempt++) {
        u64 before = cycles();
        u32 ticks = IN(u32, PM_TIMER);
        u64 took = cycles() - before;
        if (took < shortest) shortest = took, at = before, *pm_ticks = ticks;
    }
    return at;
}

/* The ACPI timer has a known rate, but wraps after 4.7 s. */
static void calibrate(void) {
    u32 first, last;
    u64 began = read_clocks(&first);
    pause();
    u64 took = read_clocks(&last) - began;
    state->cycles_per_us = divide(took, divide(((last - first) & 0xffffff) * 1000000ull, 3579545));
}

static void print(const char *text) {
    for (; *text; text++) {
        while (!(IN(u8, SERIAL + 5) & 0x20)) {}
        OUT(u8, SERIAL, *text);
    }
}

static void print_number(u32 number) {
    char text[12], *at = text + sizeof text;
    *--at = 0, *--at = ' ';
    do *--at = '0' + number % 10; while (number /= 10);
    print(at);
}

static u32 read_number(void) {
    for (u32 number = 0;;) {
        while (!(IN(u8, SERIAL + 5) & 1)) {
            if (IN(u16, PM_STATUS) & POWER_BUTTON) OUT(u16, PM_CONTROL, 0x2000);
            VIRTIO(u8, INTERRUPT);
            HALT();
        }
        u8 digit = IN(u8, SERIAL) - '0';
        if (digit > 9) return number;
        number = number * 10 + digit;
    }
}

static u32 pci(u32 device, u32 offset) {
    OUT(u32, 0xcf8, 1u << 31 | device << 11 | offset);
    return IN(u32, 0xcfc);
}

/* Takes over the first virtio disk on any bus, and returns its interrupt line. */
static u32 open_disk(void) {
    u32 device = 0;
    while (pci(device, 0) != 0x10011af4 && pci(device, 0) != 0x10421af4) device++;
    state->registers = pci(device, 0x20) & ~15;
    VIRTIO(u8, STATUS) = 0;
    VIRTIO(u8, STATUS) = 3;
    VIRTIO(u32, FEATURE_SELECT) = 0;
    VIRTIO(u32, FEATURES) = 1 << 28 | 1 << 9; /* Indirect descriptors and flushes. */
    VIRTIO(u32, FEATURE_SELECT) = 1;
    VIRTIO(u32, FEATURES) = 1; /* Version 1. */
    VIRTIO(u8, STATUS) = 11;
    VIRTIO(u16, QUEUE_SELECT) = 0;
    VIRTIO(u16, QUEUE_SIZE) = SLOTS;
    VIRTIO(u32, QUEUE_TABLE) = (u32)state->table;
    VIRTIO(u32, QUEUE_AVAILABLE) = (u32)&state->available;
    VIRTIO(u32, QUEUE_USED) = (u32)&state->used;
    VIRTIO(u16, QUEUE_ENABLE) = 1;
    VIRTIO(u8, STATUS) = 15;
    return pci(device, 0x3c) & 15;
}

static void enable_interrupts(u32 disk_line) {
    extern char wake[];
    for (int vector = 0; vector < 256; vector++) state->idt[vector] = (u32)wake | 8 << 16 | 0x8e00ull << 32;
    struct __attribute__((packed)) { u16 limit; u32 base; } idt = {sizeof state->idt - 1, (u32)state->idt};
    asm volatile("lidt %0" ::"m"(idt));
    /* The PIT, the second controller, the serial port and ACPI. */
    u32 mask = ~(1 << 0 | 1 << 2 | 1 << 4 | 1 << 9 | 1 << disk_line);
    OUT(u8, 0x21, mask);
    OUT(u8, 0xa1, mask >> 8);
    OUT(u8, PIT + 3, 0x30);
    OUT(u8, SERIAL + 1, 1);
    OUT(u8, SERIAL + 4, 11);
    OUT(u16, PM_ENABLE, POWER_BUTTON);
}

static void submit(u32 slot, enum request_type type, u32 bytes, u32 blocks) {
    volatile struct request *request = &state->requests[slot];
    request->type = type;
    request->sector = type == TYPE_FLUSH ? 0 : (MIB + (state->block += STRIDE) % blocks * bytes) / 512;
    request->parts[0] = (struct descriptor){(u32)&request->type, 16, NEXT, type == TYPE_FLUSH ? 2 : 1};
    request->parts[1] = type == TYPE_READ ? (struct descriptor){READ_BUFFERS + slot * bytes, bytes, NEXT | DEVICE_WRITES, 2}
                                          : (struct descriptor){WRITE_BUFFER, bytes, NEXT, 2};
    request->parts[2] = (struct descriptor){(u32)&request->status, 1, DEVICE_WRITES, 0};
    state->table[slot] = (struct descriptor){(u32)request, sizeof request->parts, INDIRECT, 0};
    state->available.ring[state->available.index % SLOTS] = slot;
    state->available.index++;
}

/* Returns the slot of the next finished request. Notifies the device once per batch. */
static u32 complete(void) {
    if (state->used.index == state->seen) {
        __sync_synchronize();
        if (!state->used.flags) VIRTIO(u16, NOTIFY) = 0;
        while (VIRTIO(u8, INTERRUPT), state->used.index == state->seen) HALT();
    }
    u32 slot = state->used.ring[state->seen++ % SLOTS].slot;
    state->errors += state->requests[slot].status != 0;
    return slot;
}

static void run_command(void) {
    u32 operation = read_number(), bytes = read_number() * 1024, depth = read_number(), ms = read_number();
    u32 blocks = read_number() * MIB / bytes, type = operation == READ ? TYPE_READ : TYPE_WRITE, requests = 0;
    /* Its pause also lets the other guests receive their commands on an idle host, so that all begin together. */
    calibrate();
    u64 began = cycles(), end = began + ms * 1000ull * state->cycles_per_us;
    while (requests < depth) submit(requests++, type, bytes, blocks);
    while (depth) {
        u32 slot = complete();
        if (operation == FLUSHED_WRITE && state->requests[slot].type == TYPE_WRITE) submit(slot, TYPE_FLUSH, 0, 0);
        else if (cycles() < end) submit(slot, type, bytes, blocks), requests++;
        else depth--;
    }
    if (operation == WRITE) submit(0, TYPE_FLUSH, 0, 0), complete();
    u32 us = divide(cycles() - began, state->cycles_per_us);
    print("= ");
    print_number(requests);
    print_number(us);
    print_number(state->errors);
    print(";\n");
}

void run(void) {
    for (u32 at = 0; at < sizeof *state; at++) ((volatile u8 *)state)[at] = 0;
    /* Guests that share an image must not read it in step. */
    u32 random = state->block = cycles() >> 8;
    for (u32 at = 0; at < MIB / 4; at++) ((u32 *)WRITE_BUFFER)[at] = random = random * 1664525 + 1013904223;
    enable_interrupts(open_disk());
    print("guest ready\n");
    for (;;) run_command();
}
