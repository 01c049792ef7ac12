package zfs_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// fixture is a pool on a test machine, with a log of the commands that the pool has run.
type fixture struct {
	*testing.T
	s        storage
	p        *zfs.Pool
	mu       sync.Mutex
	commands []string
}

func newFixture(t *testing.T, m machine, edit func(*zfs.Config)) *fixture {
	t.Helper()
	s, remove := m.newHarness().New(t)
	t.Cleanup(remove)
	f := &fixture{T: t, s: s.(storage)}
	f.openPool(edit)
	t.Cleanup(func() { must(t, f.p.Close()) })
	return f
}

func (f *fixture) openPool(edit func(*zfs.Config)) {
	f.Helper()
	cfg := f.s.poolConfig(func(_ string, do func() error) error { return do() })
	cfg.Runner = recorder{cfg.Runner, f}
	if edit != nil {
		edit(&cfg)
	}
	var err error
	f.p, err = zfs.Open(f.Context(), cfg)
	must(f.T, err)
}

// recorder is a Runner that logs every command in the fixture.
type recorder struct {
	zfs.Runner
	f *fixture
}

func (r recorder) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	r.recordCommand(c)
	return r.Runner.Run(ctx, c)
}

func (r recorder) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	r.recordCommand(c)
	return r.Runner.Stream(ctx, c, stdin, stdout)
}

func (r recorder) recordCommand(c tool.Cmd) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	r.f.commands = append(r.f.commands, c.Name+" "+strings.Join(c.Args, " "))
}

func (f *fixture) runZFS(args ...string) string {
	f.Helper()
	out, err := f.s.runTool("zfs", args...)
	must(f.T, err)
	return strings.TrimSpace(out)
}

func (f *fixture) getProperty(name, dataset string) string {
	f.Helper()
	return f.runZFS("get", "-Hp", "-o", "value", name, f.s.dataset+"/"+dataset)
}

func (f *fixture) mustCreate(id cairn.ReplicaID, specs map[string]string) drivers.Object {
	f.Helper()
	object, err := f.p.Create(f.Context(), drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8, Specs: specs})
	must(f.T, err)
	return object
}

func (f *fixture) mustStat(id cairn.ReplicaID) drivers.Object {
	f.Helper()
	object, err := f.p.Stat(f.Context(), id)
	must(f.T, err)
	return object
}

func (f *fixture) writeFile(id cairn.ReplicaID, text string) {
	f.Helper()
	must(f.T, os.WriteFile(filepath.Join(f.mustStat(id).Root, "file"), []byte(text), 0o644))
}

// expectContent checks that the test file in root contains text.
func (f *fixture) expectContent(root, text string) {
	f.Helper()
	if data, err := os.ReadFile(filepath.Join(root, "file")); err != nil || string(data) != text {
		f.Errorf("%s holds %.40q, %v; want %.40q", root, data, err, text)
	}
}

func (f *fixture) mustSnapshot(id cairn.ReplicaID, snap cairn.SnapshotID) drivers.SnapshotObject {
	f.Helper()
	object, err := f.p.CreateSnapshot(f.Context(), id, 1, snap)
	must(f.T, err)
	return object
}

func (f *fixture) sendToBytes(id cairn.ReplicaID, spec drivers.SendSpec) []byte {
	f.Helper()
	var stream bytes.Buffer
	must(f.T, f.p.Send(f.Context(), id, spec, &stream))
	return stream.Bytes()
}

func (f *fixture) receiveBytes(id cairn.ReplicaID, snap, base cairn.SnapshotID, stream []byte) error {
	return f.p.Receive(f.Context(), drivers.ReceiveSpec{
		CreateSpec: drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8}, Snapshot: snap, Base: base,
	}, bytes.NewReader(stream))
}

func (f *fixture) replicateSnapshot(from, to cairn.ReplicaID, snap, base cairn.SnapshotID) {
	f.Helper()
	must(f.T, f.receiveBytes(to, snap, base, f.sendToBytes(from, drivers.SendSpec{Snapshot: snap, Base: base})))
}

// expectError checks that err wraps want and that its message contains all texts.
func (f *fixture) expectError(what string, err, want error, texts ...string) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Errorf("%s: %v; want %v", what, err, want)
		return
	}
	if errors.Is(err, cairn.ErrNotFound) != errors.Is(want, cairn.ErrNotFound) {
		f.Errorf("%s: %v; wraps two sentinels", what, err)
	}
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			f.Errorf("%s: %v; want %q in it", what, err, text)
		}
	}
}

// distinctCommandWords returns the distinct words of all commands that the pool has run.
func (f *fixture) distinctCommandWords() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var words []string
	for _, line := range f.commands {
		words = append(words, strings.Fields(line)...)
	}
	slices.Sort(words)
	return slices.Compact(words)
}
