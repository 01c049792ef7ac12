package localdisk

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

func TestNativeOnlyHungRelayIsKilled(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	start := func() *relay {
		r, err := startRelay(slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := (&Loops{relay: r}).Close(); err != nil {
				t.Error(err)
			}
		})
		return r
	}
	healthy, hung := start(), start()
	if err := hung.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	select {
	case <-hung.Done():
	case <-time.After(time.Minute):
		t.Error("the hung relay still exists")
	}
	select {
	case <-healthy.Done():
		t.Errorf("the healthy relay has exited: %v", healthy.Wait())
	case <-time.After(time.Second):
	}
}

func TestNativeReadOnlyDevicesHaveOneThreadEach(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const devices = 40
	path, want := filepath.Join(t.TempDir(), "disk"), bytes.Repeat([]byte("snapshot"), 1<<19)
	writeErr := os.WriteFile(path, want, 0o600)
	file, err := blockfile.OpenDevice(path, true)
	if err := errors.Join(writeErr, err); err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	loops := &Loops{Logger: slog.New(slog.DiscardHandler)}
	defer loops.Close()
	for range devices {
		loop, err := loops.Connect(file, ReadOnly, 0, func() bool { return true }, loops.Logger)
		if err != nil {
			t.Fatal(err)
		}
		defer loop.Close()
		if got, err := os.ReadFile(loop.Path()); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("%s: has %d bytes, or others than its file: %v", loop.Path(), len(got), err)
		}
	}
	// Other threads are idle, and their number depends on the machine.
	waiting, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/syscall", loops.relay.Pid()))
	waiting = slices.DeleteFunc(waiting, func(path string) bool {
		call, _ := os.ReadFile(path) // The thread may have exited.
		return !bytes.HasPrefix(call, fmt.Append(nil, unix.SYS_READ, " "))
	})
	if n := len(waiting); err != nil || n < devices/2 || n > devices {
		t.Errorf("%d threads wait for the requests of %d devices (%v)", n, devices, err)
	}
}
