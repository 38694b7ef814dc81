/* Reads and writes a file through libnfs, as it is told on its standard input: the peer of `cargo xtask bench storage`.
 *
 *     libnfs URL FILE
 *     r|w BYTES DEPTH COUNT STEP BLOCKS    ->    seconds
 *
 * Request N is for block N * STEP % BLOCKS. Writes end with a COMMIT, which is within the time. */

#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <nfsc/libnfs.h>

struct run {
	struct nfsfh *file;
	char *data;
	char kind;
	uint64_t bytes, depth, count, step, blocks;
	uint64_t begun, done;
};

static void fail(const char *what, struct nfs_context *nfs)
{
	fprintf(stderr, "libnfs: %s: %s\n", what, nfs ? nfs_get_error(nfs) : "");
	exit(1);
}

static void begin_next(struct nfs_context *nfs, struct run *run);

static void answered(int result, struct nfs_context *nfs, void *data, void *arg)
{
	struct run *run = arg;

	(void)data;
	if (result < 0 || (uint64_t)result != run->bytes)
		fail("a request failed", nfs);
	run->done++;
	begin_next(nfs, run);
}

static void begin_next(struct nfs_context *nfs, struct run *run)
{
	uint64_t offset;
	int refused;

	if (run->begun == run->count)
		return;
	offset = run->begun++ * run->step % run->blocks * run->bytes;
	if (run->kind == 'w')
		refused = nfs_pwrite_async(nfs, run->file, offset, run->bytes, run->data, answered, run);
	else
		refused = nfs_pread_async(nfs, run->file, offset, run->bytes, answered, run);
	if (refused)
		fail("a request was not taken", nfs);
}

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}

static double measure(struct nfs_context *nfs, struct run *run)
{
	double begun = now();
	uint64_t first;

	for (first = 0; first < run->depth; first++)
		begin_next(nfs, run);
	while (run->done < run->count) {
		struct pollfd fd = { .fd = nfs_get_fd(nfs), .events = nfs_which_events(nfs) };

		if (poll(&fd, 1, -1) < 0 || nfs_service(nfs, fd.revents) < 0)
			fail("the connection failed", nfs);
	}
	if (run->kind == 'w' && nfs_fsync(nfs, run->file))
		fail("COMMIT", nfs);
	return now() - begun;
}

int main(int argc, char **argv)
{
	struct nfs_context *nfs = nfs_init_context();
	struct nfs_url *url;
	struct run run = { 0 };
	char line[256];

	if (argc != 3 || !nfs)
		fail("usage: libnfs URL FILE", NULL);
	url = nfs_parse_url_dir(nfs, argv[1]);
	if (!url || nfs_mount(nfs, url->server, url->path))
		fail("cannot mount", nfs);
	if (nfs_open(nfs, argv[2], O_RDWR, &run.file))
		fail("cannot open", nfs);
	while (fgets(line, sizeof(line), stdin)) {
		run.begun = run.done = 0;
		if (sscanf(line, "%c %" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64, &run.kind,
			   &run.bytes, &run.depth, &run.count, &run.step, &run.blocks) != 6)
			fail("what was asked makes no sense", NULL);
		free(run.data);
		run.data = malloc(run.bytes);
		if (!run.data)
			fail("no memory", NULL);
		memset(run.data, 7, run.bytes);
		printf("%.9f\n", measure(nfs, &run));
		fflush(stdout);
	}
	return 0;
}
