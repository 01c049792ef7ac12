package local

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestSetClockOffsetsServerClock checks that a server starts with the configured clock offset, that
// no extra process is forked, and that the offset can be reduced again.
func TestSetClockOffsetsServerClock(t *testing.T) {
	if err := CheckClocks(t.Context()); err != nil {
		t.Skipf("time namespaces are unavailable: %v", err)
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "program")
	script := "#!/bin/sh\ncat /proc/uptime\necho $$\n"
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	s := &Server{Name: "n1", Dir: dir, Log: filepath.Join(dir, "log"), executable: program}
	for _, ahead := range []time.Duration{0, 90 * time.Minute, time.Minute, 0} {
		before := machineUptime(t)
		s.SetClock(ahead)
		if err := os.WriteFile(s.Log, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := s.Start(); err != nil {
			t.Fatal(err)
		}
		if err := s.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(s.Log)
		if err != nil {
			t.Fatal(err)
		}
		if lines := strings.Fields(string(text)); lines[len(lines)-1] != fmt.Sprint(s.Pid()) {
			t.Errorf("the program is process %s, the server %d", lines[len(lines)-1], s.Pid())
		}
		serverUptime, err := parseUptime(text)
		if after := machineUptime(t); err != nil || serverUptime-ahead < before || serverUptime-ahead > after {
			t.Errorf("offset %s from machine uptime %s to %s: server uptime is %s, %v", ahead, before, after, serverUptime, err)
		}
	}
}

func machineUptime(t *testing.T) time.Duration {
	t.Helper()
	text, err := os.ReadFile("/proc/uptime")
	if err != nil {
		t.Fatal(err)
	}
	d, err := parseUptime(text)
	if err != nil {
		t.Fatal(err)
	}
	return d
}
