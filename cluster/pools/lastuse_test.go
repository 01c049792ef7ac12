package pools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// diskBench is a node with one pool, whose directory a test copies and exchanges.
type diskBench struct {
	t             *testing.T
	dataDir, path string
	config        *Config // nil for a dir pool in path
	pool          *Pool
	stopWatching  func()
}

func (b *diskBench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *diskBench) start() {
	logger := slog.New(slog.DiscardHandler)
	set, err := Open(b.t.Context(), "n1", b.dataDir, []Config{*cmp.Or(b.config, new(dirPoolConfig(b.path)))}, logger)
	b.must(err)
	ctx, cancel := context.WithCancel(b.t.Context())
	var watching sync.WaitGroup
	watching.Go(func() { set.RunProbes(ctx, 1, func() {}, logger) })
	b.pool, b.stopWatching = set[0], func() { cancel(); watching.Wait() }
}

func (b *diskBench) stop()  { b.stopWatching(); b.must(Set{b.pool}.Close()) }
func (b *diskBench) crash() { b.stopWatching(); b.must(b.pool.storage.Load().close()) }
func (b *diskBench) copy()  { b.must(os.CopyFS(b.path+".other", os.DirFS(b.path))) }
func (b *diskBench) wait()  { <-time.After(lastUseInterval); synctest.Wait() }

// swap exchanges the pool's directory and the other one, which need not exist.
func (b *diskBench) swap() {
	b.must(os.MkdirAll(b.path+".other", 0o700))
	b.must(errors.Join(os.Rename(b.path, b.path+".tmp"), os.Rename(b.path+".other", b.path), os.Rename(b.path+".tmp", b.path+".other")))
}

func (b *diskBench) do(step string) {
	onDisk, recorded := filepath.Join(b.path, lastUseFile), filepath.Join(b.dataDir, lastUseDir, "disk")
	map[string]func(){
		"start": b.start, "stop": b.stop, "crash": b.crash, "copy": b.copy, "swap": b.swap, "wait": b.wait,
		"replace":       func() { b.must(b.pool.Replace(b.t.Context(), false)) },
		"strip-disk":    func() { b.must(os.Remove(onDisk)) },
		"strip-record":  func() { b.must(os.Remove(recorded)) },
		"damage-disk":   func() { b.must(os.WriteFile(onDisk, []byte("20"), 0o600)) },
		"damage-record": func() { b.must(os.WriteFile(recorded, nil, 0o600)) },
		"clock-ahead":   func() { b.must(b.pool.writeLastUse(b.t.Context(), time.Now().Add(24*time.Hour))) },
		// A directory in the place of the temporary file makes each write fail.
		"fill-disk":   func() { b.must(os.MkdirAll(filepath.Join(b.path, "."+lastUseFile+".tmp", "x"), 0o700)) },
		"fill-system": func() { b.must(os.MkdirAll(filepath.Join(filepath.Dir(recorded), ".disk.tmp", "x"), 0o700)) },
	}[step]()
}

func TestOutdatedDiskIsNotUsed(t *testing.T) {
	const outdated, unknown = "has an outdated copy", "may be an outdated copy"
	for name, c := range map[string]struct{ steps, want string }{
		"restart":                      {"wait crash start stop start", ""},
		"moved to another disk":        {"stop copy swap start", ""},
		"copy from before a stop":      {"copy stop swap start", outdated},
		"copy from before a start":     {"stop copy start crash swap start", outdated},
		"copy from before a crash":     {"copy wait crash swap start", outdated},
		"copy mounted while it runs":   {"copy wait swap wait", outdated},
		"that copy after a restart":    {"copy wait swap wait wait stop start", outdated},
		"current disk returns":         {"copy stop swap start swap wait", ""},
		"replaced disk returns":        {"stop swap start replace crash swap start", outdated},
		"copy is accepted":             {"copy stop swap start replace stop start", ""},
		"disk that a copy replaced":    {"copy stop swap start replace crash swap start", outdated},
		"clock was ahead":              {"clock-ahead wait stop start", ""},
		"copy after the clock was":     {"clock-ahead copy stop swap start", outdated},
		"upgrade":                      {"stop strip-disk strip-record start", ""},
		"copy from before the upgrade": {"stop strip-disk start", outdated},
		"full disk":                    {"fill-disk wait stop start wait", ""},
		"full system disk":             {"fill-system wait stop start wait", ""},
		"damaged time":                 {"stop damage-disk start", unknown},
		"damaged record":               {"stop damage-record start", unknown},
		"advice after damage":          {"stop damage-disk start strip-record wait stop start", ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := &diskBench{t: t, dataDir: t.TempDir(), path: filepath.Join(t.TempDir(), "disk")}
				b.start()
				for step := range strings.FieldsSeq(c.steps) {
					b.do(step)
				}
				defer b.stop()
				got := b.pool.Fault().Message
				if _, err := b.pool.Driver().List(t.Context()); err != nil {
					if got = fmt.Sprint(err); !errors.Is(err, cairn.ErrUnavailable) {
						t.Errorf("%v: is not ErrUnavailable", err)
					}
				}
				if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}
