// The results of the host's functions, as the component model's canonical ABI lays them out.

package syscall

import (
	"sync"
	"unsafe"
)

// A HostList is a string or a list, with the number of its elements.
type HostList struct{ Address, Length uint32 }

// A HostResult receives an option, a result or a variant. Each has a tag of one byte, and then its aligned payload.
type HostResult [8]uint64

var host struct {
	sync.Mutex
	result HostResult
}

// The runtime defines these.
func markArena() uintptr
func releaseArena(mark uintptr)

// CallHost gives call a place for results, and then frees what the host has allocated. So call must copy what it keeps.
// It must not call CallHost.
func CallHost(call func(*HostResult)) {
	host.Lock()
	defer host.Unlock()
	defer releaseArena(markArena())
	call(&host.result)
}

// HostListOf describes a slice to the host. The caller keeps the slice alive, and on the heap.
func HostListOf[T any](elements []T) HostList {
	return HostList{uint32(uintptr(unsafe.Pointer(unsafe.SliceData(elements)))), uint32(len(elements))}
}

// HostElements returns the elements of a list, without copying them.
func HostElements[T any](l HostList) []T {
	if l.Length == 0 {
		return []T{}
	}
	return unsafe.Slice((*T)(unsafe.Add(nil, l.Address)), l.Length)
}

// String returns a copy of a string.
func (l HostList) String() string { return string(HostElements[byte](l)) }

func (r *HostResult) At(offset int) unsafe.Pointer { return unsafe.Add(unsafe.Pointer(r), offset) }
func (r *HostResult) Tag(offset int) uint8         { return *(*uint8)(r.At(offset)) }
func (r *HostResult) Word(offset int) uint32       { return *(*uint32)(r.At(offset)) }
func (r *HostResult) List(offset int) HostList     { return *(*HostList)(r.At(offset)) }
