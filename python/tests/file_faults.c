// Preloaded into a writer of a file, in any language. It stops the process before a step, or makes that step fail.
//
// A test arms a fault by creating the file $FILE_FAULTS-FAULT-STEP, where FAULT is stop, fail or busy. The process that
// meets it writes its PID to $FILE_FAULTS-pid. With FILE_NO_FENCE, no other writer's temporary file is deleted.
// The steps may come in the order of any release.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
#define INFIX ".redfence-"

// The state of the current attempt. A process makes one at a time.
static char temporary[PATH_MAX];
static int descriptor = -1;
static int first_read = -1;
static bool has_read;

static bool is_armed(const char *fault, const char *step) {
    char marker[PATH_MAX];
    snprintf(marker, sizeof marker, "%s-%s-%s", getenv("FILE_FAULTS"), fault, step);
    if (access(marker, F_OK) != 0) return false;
    char pid[PATH_MAX];
    snprintf(pid, sizeof pid, "%s-pid", getenv("FILE_FAULTS"));
    FILE *file = fopen(pid, "w");
    fprintf(file, "%d", getpid());
    fclose(file);
    return REAL(unlink)(marker) == 0;
}

// Returns whether the step fails, as on a full disk or at a mount point.
static bool fails(const char *step) {
    if (is_armed("stop", step)) raise(SIGSTOP);
    errno = is_armed("fail", step) ? ENOSPC : is_armed("busy", step) ? EBUSY : 0;
    return errno != 0;
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = va_arg(arguments, mode_t);
    va_end(arguments);
    if (strstr(path, INFIX) && flags & O_EXCL) {
        if (fails("create")) return -1;
        snprintf(temporary, sizeof temporary, "%s", path);
        return descriptor = REAL(open64)(path, flags, mode);
    }
    if (!(flags & O_NOFOLLOW) || strcmp(path, getenv("FILE_TARGET")) != 0) return REAL(open64)(path, flags, mode);
    if (descriptor >= 0 && has_read) return fails("compare") ? -1 : REAL(open64)(path, flags, mode);
    if (fails("read")) return -1;
    has_read = true;
    return first_read = REAL(open64)(path, flags, mode);
}

// The function follows the first read, so a stop here is a slow function in any language.
int close(int file) {
    // The attempt goes on, and another file may get this number.
    if (file == descriptor) descriptor = INT_MAX;
    if (file == first_read) {
        first_read = -1;
        fails("function");
    }
    return REAL(close)(file);
}

DIR *opendir(const char *path) { return descriptor >= 0 && fails("list") ? NULL : REAL(opendir)(path); }

ssize_t write(int file, const void *bytes, size_t count) {
    return file == descriptor && fails("write") ? -1 : REAL(write)(file, bytes, count);
}

int fsync(int file) {
    return descriptor >= 0 && fails(file == descriptor ? "sync-file" : "sync-directory") ? -1 : REAL(fsync)(file);
}

int rename(const char *from, const char *to) {
    return strstr(from, INFIX) && fails("rename") ? -1 : REAL(rename)(from, to);
}

int unlink(const char *path) {
    if (strcmp(path, temporary) == 0) {
        descriptor = -1;
        has_read = false;
    } else if (strstr(path, INFIX) && getenv("FILE_NO_FENCE")) {
        return 0;
    }
    return REAL(unlink)(path);
}
