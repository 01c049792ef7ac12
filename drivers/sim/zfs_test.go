package sim_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// fixture is a simulated machine for one test.
type fixture struct {
	*testing.T
	z   *sim.ZFS
	dir string
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	dir := t.TempDir()
	z, err := sim.NewZFS(dir, sim.Pool{Name: "tank", Size: 832 << 20}, sim.Pool{Name: "other", Size: 96 << 20})
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{T: t, z: z, dir: dir}
}

// mustRun runs a command that must succeed, and returns its output.
func (b *fixture) mustRun(line string) string {
	b.Helper()
	got, err := b.z.Run(b.Context(), parseCommandLine(line))
	if err != nil {
		b.Fatalf("%s: %v", line, err)
	}
	return strings.TrimSpace(string(got.Stdout))
}

// expectFailure runs a command that must exit with 1 and print want to stderr.
func (b *fixture) expectFailure(line, want string) {
	b.Helper()
	_, err := b.z.Run(b.Context(), parseCommandLine(line))
	var exit *tool.ExitError
	if !errors.As(err, &exit) || exit.Code != 1 || !strings.Contains(string(exit.Stderr), want) {
		b.Errorf("%s: %v; want %q", line, err, want)
	}
}

func (b *fixture) joinPath(elements ...string) string {
	return filepath.Join(append([]string{b.dir}, elements...)...)
}

func (b *fixture) fillTree(root, seed string) string {
	b.Helper()
	data := drivertest.Tree{Except: ".zfs"}
	if err := data.Fill(root, seed); err != nil {
		b.Fatal(err)
	}
	return b.fingerprint(root)
}

func (b *fixture) fingerprint(root string) string {
	b.Helper()
	sum, err := drivertest.Tree{Except: ".zfs"}.Fingerprint(root)
	if err != nil {
		b.Fatal(err)
	}
	return sum
}

func (b *fixture) expectFingerprint(root, want string) {
	b.Helper()
	if got := b.fingerprint(root); got != want {
		b.Errorf("%s holds\n%s\nwant\n%s", root, got, want)
	}
}

func (b *fixture) mustSend(line string) []byte {
	b.Helper()
	var stream bytes.Buffer
	if _, err := b.z.Stream(b.Context(), parseCommandLine(line), nil, &stream); err != nil {
		b.Fatalf("%s: %v", line, err)
	}
	return stream.Bytes()
}

func (b *fixture) receiveStream(line string, stream []byte) error {
	b.Helper()
	_, err := b.z.Stream(b.Context(), parseCommandLine(line), bytes.NewReader(stream), nil)
	return err
}

func parseCommandLine(line string) tool.Cmd {
	words := strings.Fields(line)
	return tool.Cmd{Name: words[0], Args: words[1:]}
}

func TestSnapshotCloneAndRollbackPreserveFiles(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	b.mustRun("zfs create tank/a/child")
	b.fillTree(b.joinPath("tank/a/child"), "child")
	root := b.joinPath("tank/a")
	if err := os.WriteFile(filepath.Join(root, "file"), []byte("one"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.mustRun("zfs snapshot tank/a@s1")
	b.mustRun("zfs unmount tank/a/child")
	one := b.fingerprint(b.joinPath("tank/a/.zfs/snapshot/s1"))
	if err := os.WriteFile(filepath.Join(root, "file"), []byte("two"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.mustRun("zfs mount tank/a/child")
	b.expectFingerprint(b.joinPath("tank/a/.zfs/snapshot/s1"), one)
	child := b.fingerprint(b.joinPath("tank/a/child"))
	b.mustRun("zfs clone tank/a@s1 tank/c")
	b.expectFingerprint(b.joinPath("tank/c"), one)
	b.mustRun("zfs rollback tank/a@s1")
	b.expectFingerprint(b.joinPath("tank/a/child"), child)
	b.mustRun("zfs rename tank/a tank/b")
	b.expectFingerprint(b.joinPath("tank/b/child"), child)
	b.expectFingerprint(b.joinPath("tank/b/.zfs/snapshot/s1"), one)
	if _, err := os.Lstat(root); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the old mountpoint still exists: %v", err)
	}
	b.mustRun("zfs promote tank/c")
	b.expectFingerprint(b.joinPath("tank/c/.zfs/snapshot/s1"), one)
	b.mustRun("zfs destroy -r tank/b")
	b.expectFingerprint(b.joinPath("tank/c"), one)
}

func TestUnmountedContentsAreKept(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	one := b.fillTree(b.joinPath("tank/a"), "one")
	b.mustRun("zfs unmount tank/a")
	if left, err := os.ReadDir(b.joinPath("tank/a")); err != nil || len(left) > 0 {
		t.Errorf("entries of an unmounted file system = %v, %v; want none", left, err)
	}
	b.mustRun("zfs mount tank/a")
	b.expectFingerprint(b.joinPath("tank/a"), one)
	restore, err := b.z.Export("tank")
	if err != nil {
		t.Fatal(err)
	}
	b.expectFailure("zfs list -Hp -o name tank/a", "dataset does not exist")
	if err := restore(); err != nil {
		t.Fatal(err)
	}
	b.expectFingerprint(b.joinPath("tank/a"), one)
}

// TestUnsupportedCommandsAreErrors checks that the simulator never invents output, which a driver
// would trust as real.
func TestUnsupportedCommandsAreErrors(t *testing.T) {
	b := newFixture(t)
	for _, line := range []string{
		"zfs", "zfs program tank x", "zfs create -V 1G tank/v", "zfs list", "zfs list -Hp -o nosuch", "zfs list -H -o used",
		"zfs get -Hp all tank", "zfs create -o sharenfs=on tank/a", "zfs send tank", "zpool destroy tank", "lvs", "zfs create",
		"zfs create tank/a tank/b", "zfs create -o", "zfs create -o mountpoint=/etc tank/a",
	} {
		_, err := b.z.Run(t.Context(), parseCommandLine(line))
		if err == nil || errors.As(err, new(*tool.ExitError)) || !strings.HasPrefix(err.Error(), "sim: ") {
			t.Errorf("%s: %v; want an error of the simulator", line, err)
		}
	}
	if got := b.mustRun("zfs list -Hp -o name"); got != "other\ntank" {
		t.Errorf("datasets after rejected commands = %q", got)
	}
}

func TestSendReceiveAndResume(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	one := b.fillTree(b.joinPath("tank/a"), strings.Repeat("one", 20))
	b.mustRun("zfs snapshot tank/a@s1")
	two := b.fillTree(b.joinPath("tank/a"), "two")
	b.mustRun("zfs snapshot tank/a@s2")
	full, incremental := b.mustSend("zfs send tank/a@s1"), b.mustSend("zfs send -i @s1 tank/a@s2")

	for cut := range 5 {
		at := len(full) * cut / 5
		if err := b.receiveStream("zfs receive -s other/b", full[:at]); err == nil {
			t.Fatalf("a stream that ends after %d of %d bytes was received", at, len(full))
		}
		token := "-"
		if cut > 1 {
			token = b.mustRun("zfs get -Hp -o value receive_resume_token other/b")
			b.expectFailure("zfs snapshot other/b@x", "dataset is busy")
		}
		if token != "-" {
			if err := b.receiveStream("zfs receive -s other/b", b.mustSend("zfs send -t "+token)); err != nil {
				t.Fatal(err)
			}
			b.expectFingerprint(b.joinPath("other/b"), one)
			b.mustRun("zfs destroy -r other/b")
		}
	}
	for i := range 40 {
		at := len(full) * i / 40
		damaged := bytes.Clone(full)
		damaged[at] ^= 1
		if err := b.receiveStream("zfs receive other/b", damaged); !errors.As(err, new(*tool.ExitError)) {
			t.Fatalf("a stream damaged at %d of %d bytes: %v", at, len(full), err)
		}
		b.expectFailure("zfs list -Hp -o name other/b", "dataset does not exist")
	}
	for _, stream := range [][]byte{full, incremental} {
		if err := b.receiveStream("zfs receive other/b", stream); err != nil {
			t.Fatal(err)
		}
	}
	b.expectFingerprint(b.joinPath("other/b"), two)
	b.expectFingerprint(b.joinPath("other/b/.zfs/snapshot/s1"), one)
	if b.mustRun("zfs get -Hp -o value guid tank/a@s2") != b.mustRun("zfs get -Hp -o value guid other/b@s2") {
		t.Error("the received snapshot has another guid")
	}
}

// TestSendPipedToReceive runs a send and a receive concurrently on one machine.
func TestSendPipedToReceive(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	one := b.fillTree(b.joinPath("tank/a"), strings.Repeat("one", 20))
	b.mustRun("zfs snapshot tank/a@s1")
	in, out := io.Pipe()
	sent := make(chan error)
	go func() {
		_, err := b.z.Stream(t.Context(), parseCommandLine("zfs send tank/a@s1"), nil, out)
		sent <- errors.Join(err, out.Close())
	}()
	_, err := b.z.Stream(t.Context(), parseCommandLine("zfs receive other/b"), in, nil)
	if err := errors.Join(err, <-sent); err != nil {
		t.Fatal(err)
	}
	b.expectFingerprint(b.joinPath("other/b"), one)
}

func TestSentSnapshotIsBusy(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	b.mustRun("zfs snapshot tank/a@s1")
	in, out := io.Pipe()
	sent := make(chan error)
	go func() {
		_, err := b.z.Stream(t.Context(), parseCommandLine("zfs send tank/a@s1"), nil, out)
		sent <- err
	}()
	if _, err := in.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	b.expectFailure("zfs destroy tank/a@s1", "dataset is busy")
	broken := errors.New("nobody listens")
	if err := in.CloseWithError(broken); err != nil {
		t.Fatal(err)
	}
	if err := <-sent; !errors.Is(err, broken) {
		t.Errorf("send to a broken pipe: %v", err)
	}
	b.mustRun("zfs destroy tank/a@s1")
}

// TestReceiveKeepsDataAfterReadError checks that the received data is retained, and that the error
// wraps both the read error and the tool's exit error.
func TestReceiveKeepsDataAfterReadError(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	b.fillTree(b.joinPath("tank/a"), strings.Repeat("one", 20))
	b.mustRun("zfs snapshot tank/a@s1")
	full := b.mustSend("zfs send tank/a@s1")
	broken := errors.New("connection lost")
	reader := io.MultiReader(bytes.NewReader(full[:len(full)/2]), errReader{broken})
	_, err := b.z.Stream(t.Context(), parseCommandLine("zfs receive -s other/b"), reader, nil)
	if !errors.Is(err, broken) || !errors.As(err, new(*tool.ExitError)) {
		t.Errorf("receive: %v", err)
	}
	if b.mustRun("zfs get -Hp -o value receive_resume_token other/b") == "-" {
		t.Error("no resume token after an interrupted receive")
	}
}

type errReader struct{ err error }

func (f errReader) Read([]byte) (int, error) { return 0, f.err }

func TestHangBlocksCommands(t *testing.T) {
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		release := b.z.Hang()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := b.z.Run(ctx, parseCommandLine("zfs create tank/a")); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("a hanging command: %v; want cairn.ErrTimeout", err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		if _, err := b.z.Run(ctx, parseCommandLine("zfs create tank/a")); !errors.Is(err, cairn.ErrUnknownOutcome) {
			t.Errorf("a hanging command: %v; want cairn.ErrUnknownOutcome", err)
		}
		time.AfterFunc(time.Minute, release)
		if _, err := b.z.Run(t.Context(), parseCommandLine("zfs create tank/a")); err != nil {
			t.Error(err)
		}
	})
	if _, err := b.z.Run(canceledContext(t), parseCommandLine("zfs create tank/b")); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("after a cancellation: %v; want cairn.ErrUnavailable", err)
	}
	if got := b.mustRun("zfs list -Hp -o name -r tank"); got != "tank\ntank/a" {
		t.Errorf("file systems: %q", got)
	}
}

func canceledContext(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return ctx
}

func TestInjectedFaultsFailCommands(t *testing.T) {
	b := newFixture(t)
	b.mustRun("zfs create tank/a")
	b.z.FailNext("cannot create 'tank/b': the disk is on fire")
	b.expectFailure("zfs create tank/b", "cannot create 'tank/b': the disk is on fire\n")
	resume := b.z.Suspend("tank")
	b.expectFailure("zfs create tank/b", "pool I/O is currently suspended")
	b.mustRun("zfs create other/b")
	resume()
	allow := b.z.Deny()
	b.expectFailure("zfs create tank/b", "permission denied")
	allow()
	release, err := b.z.Occupy("tank/a")
	if err != nil {
		t.Fatal(err)
	}
	b.expectFailure("zfs destroy tank/a", "busy")
	release()
	b.mustRun("zfs destroy tank/a")
	if got := b.mustRun("zfs list -Hp -o name -r tank"); got != "tank" {
		t.Errorf("file systems: %q", got)
	}
}
