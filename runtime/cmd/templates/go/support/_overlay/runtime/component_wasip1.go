// The functions that the host calls.

package runtime

import "unsafe"

// A component cannot start as an ordinary program, because the host would request memory before the runtime has started.
// So it is built as a library, and this function takes the place of its start.
//
//go:wasmexport wasi:cli/run@0.2.0#run
func runComponent() (hasFailed uint32) {
	main_main()
	return 0
}

// The host stores the strings and lists that it returns in the arena. They cannot be on the heap, because the first ones
// are requested while the runtime starts, and because the garbage collector calls the host, which is forbidden meanwhile.
var (
	// The adapter for preview 1 keeps half of this for itself.
	firstArenaBlock [32 << 10]uint64
	arena           struct{ block, size, used uintptr }
)

//go:wasmexport cabi_realloc
//go:nosplit
func allocateForHost(old unsafe.Pointer, oldSize, align, size uintptr) uintptr {
	if oldSize != 0 || align > 8 {
		throw("the host has requested an unsupported allocation")
	}
	if arena.size == 0 {
		arena.block = uintptr(unsafe.Pointer(&firstArenaBlock))
		arena.size = unsafe.Sizeof(firstArenaBlock)
	}
	size = (size + 7) &^ 7
	if arena.used+size >= arena.size {
		// The old block is never used again. Doubling keeps that loss below the size of the new one.
		arena.size = max(2*arena.size, size+8)
		systemstack(newArenaBlock)
	}
	arena.used += size
	return arena.block + arena.used - size
}

func newArenaBlock() {
	arena.block = uintptr(sbrk(arena.size))
	arena.used = 0
	if arena.block == 0 {
		throw("out of memory")
	}
}

// markArena returns the address of the next allocation.
//
//go:linkname markArena syscall.markArena
func markArena() uintptr { return arena.block + arena.used }

// releaseArena frees what was allocated after a mark.
//
//go:linkname releaseArena syscall.releaseArena
func releaseArena(mark uintptr) {
	// A mark in an earlier block is below this one.
	arena.used = max(mark, arena.block) - arena.block
}
