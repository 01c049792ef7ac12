package localdisk

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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
