package audit

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// TestReopenAfterRotation checks that entries go to a new file after the old one is renamed and
// Reopen is called.
func TestReopenAfterRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "audit.log")
		log := Open(path, slog.New(slog.DiscardHandler))
		log.Write(Entry{User: "ann", Role: "member", Address: "10.0.0.5", Via: "grpc", Call: "DeleteShare", Resource: map[string]string{"share": "docs"}, Outcome: OK, Request: "t1"})
		synctest.Wait()
		if err := os.Rename(path, path+".1"); err != nil {
			t.Fatal(err)
		}
		log.Reopen()
		synctest.Wait()
		log.Write(Entry{User: "bob\n\"x", Outcome: "PermissionDenied", Refused: true})
		log.Close()
		const want = `,"msg":"audit","user":"ann","role":"member","address":"10.0.0.5","via":"grpc","call":"DeleteShare","resource":{"share":"docs"},"outcome":"ok","request":"t1"}` + "\n"
		if old := readFile(t, path+".1"); !strings.HasPrefix(old, `{"time":"`) || !strings.HasSuffix(old, want) {
			t.Errorf("before: %s", old)
		}
		if now := readFile(t, path); strings.Count(now, "\n") != 1 || !json.Valid([]byte(now)) || !strings.Contains(now, "bob") {
			t.Errorf("after: %s", now)
		}
	})
}

// TestRejectionsAreRateLimited checks that excess rejections are dropped and counted, and do not
// crowd out successful changes.
func TestRejectionsAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "audit.log")
		log := Open(path, slog.New(slog.DiscardHandler))
		for range 1000 {
			log.Write(Entry{User: "eve", Refused: true})
		}
		log.Write(Entry{User: "ann", Outcome: OK})
		time.Sleep(2 * time.Second) // This sleep uses the test's virtual clock.
		log.Write(Entry{User: "eve", Refused: true})
		log.Close()
		text := readFile(t, path)
		if n := strings.Count(text, "eve"); n != maxRejectionsPerSec+1 || !strings.Contains(text, `"user":"ann"`) || !strings.Contains(text, `"omitted":950}`) {
			t.Errorf("%d rejections:\n%s", n, text)
		}
	})
}

// TestFullDiskDoesNotBlockWriters checks that a full disk blocks no writer and is reported once in
// the server's log. The number of lost entries is written when space is available again.
func TestFullDiskDoesNotBlockWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, serverLog := filepath.Join(t.TempDir(), "audit.log"), new(bytes.Buffer)
		if err := os.Symlink("/dev/full", path); err != nil {
			t.Fatal(err)
		}
		log := Open(path, slog.New(slog.NewTextHandler(serverLog, nil)))
		for range 3 {
			log.Write(Entry{User: "ann", Outcome: OK})
			synctest.Wait()
		}
		if text := serverLog.String(); strings.Count(text, "no space left") != 1 {
			t.Errorf("the server's log: %s", text)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		log.Reopen()
		synctest.Wait()
		log.Write(Entry{User: "bob", Outcome: OK})
		time.Sleep(2 * time.Second) // This sleep uses the test's virtual clock.
		log.Close()
		if text := readFile(t, path); !strings.Contains(text, "bob") || !strings.Contains(text, `"omitted":3}`) {
			t.Errorf("after: %s", text)
		}
	})
}
