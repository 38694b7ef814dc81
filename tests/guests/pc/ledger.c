/* Commits numbered rows to SQLite, and acknowledges each commit on the console. README.md describes the lines.
 *
 * Each row records the boot that wrote it, so a lost commit shows even after a later boot has reused its number.
 */
#include <err.h>
#include <poll.h>
#include <sqlite3.h>
#include <stdio.h>
#include <sys/mount.h>

/* The pause between commits, because several emulated hosts may share a CPU. */
#define PAUSE_MS 10
/* The text of a row. Its first digits scatter the writes across the index. */
#define TEXT_OF(number) "printf('%08x%0100d', " number " * 2654435761 % 4294967296, " number ")"

static sqlite3 *database;

static _Noreturn void fail(const char *sql) { errx(1, "%s: %s", sql, sqlite3_errmsg(database)); }

/* Runs a statement, and returns the first column of its first row, or 0. */
static long query(const char *sql, long first, long second) {
    sqlite3_stmt *statement;
    if (sqlite3_prepare_v2(database, sql, -1, &statement, NULL)) fail(sql);
    if (sqlite3_bind_parameter_count(statement) > 0) sqlite3_bind_int64(statement, 1, first);
    if (sqlite3_bind_parameter_count(statement) > 1) sqlite3_bind_int64(statement, 2, second);
    int result = sqlite3_step(statement);
    if (result != SQLITE_ROW && result != SQLITE_DONE) fail(sql);
    long value = result == SQLITE_ROW ? sqlite3_column_int64(statement, 0) : 0;
    if (sqlite3_finalize(statement)) fail(sql);
    return value;
}

static void open_database(const char *device) {
    if (mount(device, "/data", "ext4", 0, NULL)) err(1, "cannot mount %s", device);
    if (sqlite3_open("/data/ledger.db", &database)) fail("open");
    /* Frequent checkpoints make every step of a test overlap writes to the main file too. */
    const char *setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 50;"
                        "CREATE TABLE IF NOT EXISTS ledger (number INTEGER PRIMARY KEY, boot INTEGER, text TEXT UNIQUE)";
    if (sqlite3_exec(database, setup, NULL, NULL, NULL)) fail(setup);
}

static void check(const char *device, long number) {
    /* Unmounting empties the guest's caches, so that the check reads the disk. */
    if (sqlite3_close(database)) fail("close");
    if (umount("/data")) err(1, "cannot unmount %s", device);
    open_database(device);
    printf("checked %ld %ld %ld %ld.\n", number, query("SELECT boot FROM ledger WHERE number = ?1", number, 0),
           query("SELECT count(*) FROM ledger WHERE number <= ?1 AND text = " TEXT_OF("number"), number, 0),
           query("SELECT count(*) FROM pragma_integrity_check WHERE integrity_check != 'ok'", 0, 0));
}

int main(int count, char **arguments) {
    if (count != 2) errx(2, "usage: ledger DEVICE");
    /* A buffer would hide input from poll. */
    setbuf(stdin, NULL);
    open_database(arguments[1]);
    long boot = 1 + query("SELECT max(boot) FROM ledger", 0, 0);
    for (long number = 1 + query("SELECT max(number) FROM ledger", 0, 0);; number++) {
        query("INSERT INTO ledger VALUES (?1, ?2, " TEXT_OF("?1") ")", number, boot);
        printf("committed %ld %ld.\n", number, boot);
        char line[64];
        long last;
        if (poll(&(struct pollfd){.fd = 0, .events = POLLIN}, 1, PAUSE_MS) > 0 && fgets(line, sizeof line, stdin) &&
            sscanf(line, "check %ld", &last) == 1)
            check(arguments[1], last);
    }
}
