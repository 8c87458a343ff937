/* Preloaded into a server. After each sync, it appends the file's earlier length and its path to REDFENCE_SYNCS.
   If that name with ".fail" exists, it deletes that file and fails the sync instead. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_and_record(long call, int file) {
    char failure[PATH_MAX];
    snprintf(failure, sizeof failure, "%s.fail", getenv("REDFENCE_SYNCS"));
    if (unlink(failure) == 0) {
        errno = EIO;
        return -1;
    }
    struct stat before;
    if (fstat(file, &before) != 0 || syscall(call, file) != 0) return -1;
    char link[64], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    int record = open(getenv("REDFENCE_SYNCS"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (length < 0 || record < 0) abort();
    dprintf(record, "%lld %.*s\n", (long long)before.st_size, (int)length, path);
    close(record);
    return 0;
}

int fsync(int file) { return sync_and_record(SYS_fsync, file); }

int fdatasync(int file) { return sync_and_record(SYS_fdatasync, file); }
