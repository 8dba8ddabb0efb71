// An FD for pollables of wasi:io/poll. RawRead and RawWrite wait for them, within the FD's deadlines.

package poll

// The runtime's poller takes the pollables out of the descriptor. The calls for files reject it, as a negative number.
const (
	// NoPollables is the descriptor of a socket that has none yet.
	NoPollables = 1 << 31
	onlyReads   = 1 << 30
)

//go:wasmimport wasi:io/poll@0.2.12 [resource-drop]pollable
func dropPollable(pollable uint32)

// InitPollables makes the FD own a pollable for reading and one for writing. The latter may be 0, which is no pollable.
func (fd *FD) InitPollables(read, write uint32) {
	fd.initPollables(int(read)<<32 | int(write))
}

// InitEitherPollable makes the FD own two pollables, either of which ends a wait for reading.
func (fd *FD) InitEitherPollable(one, other uint32) {
	fd.initPollables(int(one)<<32 | onlyReads | int(other))
}

func (fd *FD) initPollables(bits int) {
	fd.Sysfd = NoPollables | bits
	// The poller accepts all such descriptors.
	_ = fd.Init("", true)
}

func init() {
	closeFile := CloseFunc
	CloseFunc = func(fd int) error {
		if fd < NoPollables {
			return closeFile(fd)
		}
		for _, pollable := range [...]int{fd >> 32, fd & (onlyReads - 1)} {
			if pollable != 0 {
				dropPollable(uint32(pollable))
			}
		}
		return nil
	}
}
