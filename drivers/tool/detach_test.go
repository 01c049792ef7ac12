package tool_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestStartDetached(t *testing.T) {
	start := func(script string, timeout time.Duration) (string, error) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return tool.StartDetached(ctx, "sh", []string{"-c", script}, log)
	}
	t.Run("keeps running", func(t *testing.T) {
		line, err := start("echo $$; exec sleep 60", time.Minute)
		pid, _ := strconv.Atoi(line)
		if err != nil || pid == 0 {
			t.Fatalf("first line is %q, %v; want the PID", line, err)
		}
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Errorf("the process no longer exists: %v", err)
		}
	})
	t.Run("fails", func(t *testing.T) {
		if _, err := start("echo no such disk >&2; exit 1", time.Minute); err == nil || err.Error() != "no such disk" {
			t.Errorf("error %v, want the process's stderr", err)
		}
	})
	t.Run("never becomes ready", func(t *testing.T) {
		if _, err := start("exec sleep 60", 50*time.Millisecond); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("error %v, want a timeout", err)
		}
	})
}
