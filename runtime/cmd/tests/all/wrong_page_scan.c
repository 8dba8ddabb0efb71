// Loaded before a process's C library: to the process, the kernel has the scan of the page map, which never finds a changed
// page. Each scan writes a line to standard error.
#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/ioctl.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

// The argument of the ioctl, which headers before Linux 6.7 lack.
struct scan {
    uint64_t size, flags, start, end, walk_end, others[7];
};
#define SCAN _IOWR('f', 16, struct scan)

#ifdef __x86_64__
#define THIRD_ARGUMENT(context) (context)->uc_mcontext.gregs[REG_RDX]
#define RESULT(context) (context)->uc_mcontext.gregs[REG_RAX]
#else
#define THIRD_ARGUMENT(context) (context)->uc_mcontext.regs[2]
#define RESULT(context) (context)->uc_mcontext.regs[0]
#endif

static void find_nothing(int signal, siginfo_t *info, void *registers) {
    static const char line[] = "the page map was scanned\n";
    ucontext_t *context = registers;
    struct scan *scan = (struct scan *)THIRD_ARGUMENT(context);
    scan->walk_end = scan->end;
    RESULT(context) = 0;
    write(STDERR_FILENO, line, sizeof line - 1);
}

// wasmtime makes the call without the C library, so only a seccomp filter can catch it.
__attribute__((constructor)) static void replace_scan(void) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_ioctl, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SCAN, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof filter[0], filter};
    struct sigaction action = {.sa_sigaction = find_nothing, .sa_flags = SA_SIGINFO};
    if (sigaction(SIGSYS, &action, NULL) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) {
        abort();
    }
}
