package disk

import (
	"net"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// Each letter is a call or a request: write, zero, flush, or durable write (FUA).
func TestLoneWritesNeedNoFlush(t *testing.T) {
	lone := strings.Repeat("wf", minLoneWrites)
	for name, test := range map[string]struct {
		canUseFUA   bool
		calls, want string
	}{
		"new file on XFS":      {true, "fwf" + "wfwf", "ddd"},
		"second write":         {true, "wwf" + lone + "wf", "dwf" + lone + "d"},
		"zeros before a write": {true, "zwf", "zwf"},
		"zeros after a write":  {true, "wzf", "dzf"},
		"attachment":           {false, "wf", "wf"},
	} {
		t.Run(name, func(t *testing.T) {
			ours, theirs := net.Pipe()
			f := &fuseFile{relay: newRequester(theirs), canUseFUA: test.canUseFUA}
			go func() {
				defer theirs.Close()
				for _, call := range lone + test.calls {
					var errno syscall.Errno
					switch call {
					case 'w':
						_, errno = f.Write(t.Context(), nil, make([]byte, 4096), 0)
					case 'z':
						errno = f.Allocate(t.Context(), nil, 0, 4096, unix.FALLOC_FL_PUNCH_HOLE)
					case 'f':
						errno = f.Fsync(t.Context(), nil, 0)
					}
					if errno != 0 {
						t.Errorf("%c: %v", call, errno)
					}
				}
			}()
			var got []byte
			for _, request := range recordChanges(ours) {
				got = append(got, request[0])
			}
			if want := lone + test.want; string(got) != want {
				t.Errorf("requests = %s, want %s", got, want)
			}
		})
	}
}

// go-fuse reports success for a read that has a result, whatever its error.
func TestFailedReadHasNoResult(t *testing.T) {
	ours, theirs := net.Pipe()
	if err := ours.Close(); err != nil {
		t.Fatal(err)
	}
	f := &fuseFile{relay: newRequester(theirs)}
	if result, errno := f.Read(t.Context(), nil, make([]byte, 4096), 0); result != nil || errno != syscall.EIO {
		t.Errorf("Read() = %T, %v; want no result and EIO", result, errno)
	}
}
