// Preloaded by tools/dist/link (x86-64): writes the address of each function to descriptor 4 when it is first called,
// and again at its first call after SIGUSR2. Descriptor 3 lists the functions: a hexadecimal address begins each line.
#define _GNU_SOURCE
#include <link.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

enum { BREAKPOINT = 0xcc, PAGE = 4096 };

static unsigned char *program;
static size_t code_end;
// By address: the first byte of the function that begins there; 0 where none does.
static unsigned char *original;

static void set_breakpoints(int signal) {
    for (size_t address = 0; address < code_end; address++)
        if (original[address]) program[address] = BREAKPOINT;
}

static void on_breakpoint(int signal, siginfo_t *info, void *context) {
    size_t address = --((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP] - (size_t)program;
    program[address] = original[address];
    char line[17] = {[16] = '\n'};
    for (int digit = 15; digit >= 0; digit--, address >>= 4) line[digit] = "0123456789abcdef"[address & 15];
    if (write(4, line, sizeof line) < 0) abort();
}

// The first loaded object is the program.
static int make_code_writable(struct dl_phdr_info *object, size_t size, void *data) {
    program = (unsigned char *)object->dlpi_addr;
    for (const Elf64_Phdr *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++) {
        if (part->p_type != PT_LOAD || !(part->p_flags & PF_X)) continue;
        size_t start = part->p_vaddr / PAGE * PAGE;
        code_end = part->p_vaddr + part->p_memsz;
        if (mprotect(program + start, code_end - start, PROT_READ | PROT_WRITE | PROT_EXEC)) abort();
    }
    return 1;
}

__attribute__((constructor)) static void start(void) {
    // Child processes, such as the compiler, are not traced.
    unsetenv("LD_PRELOAD");
    dl_iterate_phdr(make_code_writable, NULL);
    original = calloc(code_end, 1);
    FILE *functions = fdopen(3, "r");
    for (size_t address; fscanf(functions, "%zx%*[^\n]", &address) == 1;) original[address] = program[address];
    sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = on_breakpoint, .sa_flags = SA_SIGINFO}, NULL);
    signal(SIGUSR2, set_breakpoints);
    set_breakpoints(0);
}
