package node

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

// TestWatchdogNotificationsStopWhenServerHangs checks that watchdog notifications are sent while
// the server responds, and stop when it hangs.
func TestWatchdogNotificationsStopWhenServerHangs(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	listener, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	receive := func() string {
		if err := listener.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
			t.Fatal(err)
		}
		text := make([]byte, 100)
		n, err := listener.Read(text)
		if err != nil {
			t.Fatal(err)
		}
		return string(text[:n])
	}
	env := map[string]string{"NOTIFY_SOCKET": socket, "WATCHDOG_USEC": "30000", "WATCHDOG_PID": strconv.Itoa(os.Getpid())}
	s := SupervisorFromEnv(func(name string) string { return env[name] })
	ctx, cancel := context.WithCancel(t.Context())
	ended, probes := make(chan struct{}), make(chan struct{}, 3)
	for range 3 {
		probes <- struct{}{}
	}
	go func() {
		defer close(ended)
		s.runWatchdog(ctx, func() {
			select {
			case <-probes:
			case <-ctx.Done(): // Simulate a hang until the test ends.
			}
		})
	}()
	for range 3 {
		if text := receive(); text != "WATCHDOG=1" {
			t.Errorf("received %q", text)
		}
	}
	if err := s.Notify("READY=1"); err != nil {
		t.Error(err)
	}
	if text := receive(); text != "READY=1" {
		t.Errorf("received %q from a hung server", text)
	}
	cancel()
	<-ended

	env["WATCHDOG_PID"] = "1" // The watchdog belongs to a parent process.
	if s := SupervisorFromEnv(func(name string) string { return env[name] }); s.Watchdog != 0 {
		t.Errorf("Watchdog = %v, want 0 because WATCHDOG_PID names another process", s.Watchdog)
	}
	if err := (Supervisor{}).Notify("READY=1"); err != nil {
		t.Errorf("without a supervisor: %v", err)
	}
}
