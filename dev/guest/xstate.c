/*
 * Preloaded into User Mode Linux 6.1, whose buffer for a process's XSAVE area has a fixed size.
 * PTRACE_SETREGSET accepts only a whole area, and processors with AMX have a larger one, so the
 * guest's init would die at once. This pads the buffer with zeros: guests do not use AMX, and the
 * host ignores bytes beyond its area.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>

/* <sys/ptrace.h> would declare ptrace as variadic. */
#include <linux/ptrace.h>

static long (*libc_ptrace)(int, ...);

/* Static, because the guest's kernel stacks are small. It has only one processor. */
static char area[1 << 16];

__attribute__((constructor)) static void find_ptrace(void)
{
	libc_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, pid_t pid, void *address, void *data)
{
	if (request != PTRACE_SETREGSET || address != (void *)NT_X86_XSTATE)
		return libc_ptrace(request, pid, address, data);
	const struct iovec *given = data;
	memcpy(area, given->iov_base, given->iov_len);
	return libc_ptrace(request, pid, address, &(struct iovec){ area, sizeof area });
}
