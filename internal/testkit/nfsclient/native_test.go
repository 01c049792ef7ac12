package nfsclient_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

func TestNativeBasicOperations(t *testing.T) {
	s := newServer(t)
	c, _ := s.mount("a")
	ctx := s.ctx
	data := make([]byte, 2<<20+3)
	rand.Read(data)
	s.check(c.Mkdir(ctx, "d"))
	s.expect(c.Mkdir(ctx, "d"), fs.ErrExist)
	s.check(c.WriteFile(ctx, "f", data))
	s.check(c.Rename(ctx, "f", "/d/g"))
	s.expect(c.Rename(ctx, "f", "d/g"), fs.ErrNotExist)
	s.check(c.Chmod(ctx, "d/g", 0o600))
	if got, err := c.ReadFile(ctx, "d/g"); err != nil || !bytes.Equal(got, data) {
		t.Fatalf("ReadFile returned %d bytes, %v", len(got), err)
	}
	s.check(c.WriteFile(ctx, "d/g", []byte("short")))
	if got, err := c.Stat(ctx, "d/g"); err != nil || got != (nfsclient.Attributes{Mode: 0o600, Size: 5}) {
		t.Fatalf("Stat returned %+v, %v", got, err)
	}
	if total, free, err := c.Space(ctx); err != nil || free <= 0 || total < free {
		t.Fatalf("Space returned %d, %d, %v", total, free, err)
	}

	f := s.open(c, "d/g")
	s.check(f.WriteUnstable(ctx, []byte("er text"), 5))
	s.check(f.Truncate(ctx, 7))
	p := make([]byte, 10)
	if n, err := f.ReadAt(ctx, p, 1); err != io.EOF || string(p[:n]) != "horter" {
		t.Fatalf("ReadAt returned %q, %v", p[:n], err)
	}
	s.check(f.Close(ctx))
	s.expect(f.WriteAt(ctx, p, 0), fs.ErrClosed)
	s.check(c.Remove(ctx, "d/g"))
	s.expect(c.Remove(ctx, "d/g"), fs.ErrNotExist)
	_, err := c.ReadFile(ctx, "d/g")
	s.expect(err, fs.ErrNotExist)

	// The names fill more than one READDIR reply.
	var names []string
	for i := range 160 {
		names = append(names, fmt.Sprintf("%0250d", i))
	}
	var writers sync.WaitGroup
	for batch := range slices.Chunk(names, 10) {
		writers.Go(func() {
			for _, name := range batch {
				if err := c.WriteFile(ctx, "d/"+name, []byte(name)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	if got, err := c.List(ctx, "d"); err != nil || !slices.Equal(got, names) {
		t.Fatalf("List returned %d names, %v", len(got), err)
	}

	missing := s.config("b")
	missing.Path = "/srv/missing"
	_, err = nfsclient.Mount(ctx, missing)
	s.expect(err, fs.ErrNotExist)
	s.check(s.open(c, "left open").Lock(ctx))
	s.check(c.Close())
	s.expect(c.Mkdir(ctx, "late"), fs.ErrClosed)
}

func TestNativeLocksConflict(t *testing.T) {
	s := newServer(t)
	a, _ := s.mount("a")
	b, _ := s.mount("b")
	first, second := s.open(a, "f"), s.open(b, "f")
	for range 2 {
		s.check(first.Lock(s.ctx))
		s.expect(second.Lock(s.ctx), nfsclient.ErrLocked)
		s.check(first.Unlock(s.ctx))
		first, second = second, first
	}
	s.check(first.Lock(s.ctx))
	s.check(first.Close(s.ctx))
	s.check(second.Lock(s.ctx))
}

func TestNativeRestartReclaimsLockAndResendsWrites(t *testing.T) {
	s := newServer(t)
	a, _ := s.mount("a")
	b, _ := s.mount("b")
	owner, other, removed := s.open(a, "f"), s.open(b, "f"), s.open(b, "removed")
	s.check(owner.Lock(s.ctx))
	s.check(owner.WriteUnstable(s.ctx, []byte("unstable"), 0))
	s.check(owner.WriteAt(s.ctx, []byte("UN"), 0))
	s.kill()
	s.check(os.Truncate(s.path("f"), 2)) // as a power failure would
	s.check(os.Remove(s.path("removed")))
	s.start()

	// The owner is idle, so only its lease renewal can start the reclaim.
	s.expect(other.Lock(s.ctx), nfsclient.ErrLocked)
	s.check(owner.Commit(s.ctx))
	s.expectContents("f", "UNstable")
	s.expect(removed.WriteAt(s.ctx, []byte("x"), 0), nfsclient.ErrStale)
	s.check(owner.Unlock(s.ctx))
	s.check(other.Lock(s.ctx))
}

func TestNativeRestartWithoutReclaimLosesLock(t *testing.T) {
	for name, change := range map[string]func(*server){
		"empty recovery directory": func(s *server) { s.check(os.RemoveAll(s.recoveryDir())) },
		"other server scope":       func(s *server) { s.scope = "second" },
	} {
		t.Run(name, func(t *testing.T) {
			s := newServer(t)
			c, _ := s.mount("a")
			locked, plain := s.open(c, "locked"), s.open(c, "plain")
			s.check(locked.Lock(s.ctx))
			s.kill()
			change(s)
			s.start()

			s.expect(locked.WriteAt(s.ctx, []byte("x"), 0), nfsclient.ErrLockLost)
			_, err := locked.ReadAt(s.ctx, make([]byte, 1), 0)
			s.expect(err, nfsclient.ErrLockLost)
			s.check(locked.Close(s.ctx))
			s.check(plain.WriteAt(s.ctx, []byte("reopened"), 0))
			s.expectContents("plain", "reopened")
			s.check(c.Close())
		})
	}
}

func TestNativeLostReplies(t *testing.T) {
	s := newServer(t)
	c, l := s.mount("a")
	// afterMkdir drops replies, and calls action once the server has created a directory.
	afterMkdir := func(name string, action func()) {
		once := sync.OnceFunc(action)
		l.silence(func() {
			if _, err := os.Stat(s.path(name)); err == nil {
				once()
			}
		})
	}

	// A silent connection is replaced, and the reply cache responds to the retransmission.
	afterMkdir("silent", func() {})
	s.check(c.Mkdir(s.ctx, "silent"))

	// No later request receives the cached reply of a cancelled one.
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	afterMkdir("cancelled", cancel)
	s.expect(c.Mkdir(ctx, "cancelled"), context.Canceled)
	for range 64 {
		s.expect(c.Mkdir(s.ctx, "silent"), fs.ErrExist)
	}

	// A restart loses the reply cache.
	created, result := make(chan struct{}), make(chan error, 1)
	afterMkdir("restarted", func() { close(created) })
	go func() { result <- c.Mkdir(s.ctx, "restarted") }()
	select {
	case <-created:
	case err := <-result:
		t.Fatalf("Mkdir returned %v without a reply", err)
	}
	s.kill()
	s.start()
	s.check(<-result)
	if got, err := c.List(s.ctx, ""); err != nil || strings.Join(got, " ") != "cancelled restarted silent" {
		t.Fatalf("List returned %q, %v", got, err)
	}
}
