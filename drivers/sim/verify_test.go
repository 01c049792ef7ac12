package sim_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// loadTranscripts returns all recorded transcripts by name.
func loadTranscripts(t *testing.T) map[string]*transcript.Transcript {
	t.Helper()
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no transcripts: %v", err)
	}
	all := make(map[string]*transcript.Transcript)
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		tr, err := transcript.Parse(string(text))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		all[strings.TrimSuffix(filepath.Base(file), ".txt")] = tr
	}
	return all
}

// TestOutputMatchesTranscripts checks that the simulator's output equals that of the real tools.
func TestOutputMatchesTranscripts(t *testing.T) {
	for name, tr := range loadTranscripts(t) {
		t.Run(name, func(t *testing.T) {
			m := newTranscriptMachine(t)
			tr.Exchanges = slices.DeleteFunc(tr.Exchanges, func(x transcript.Exchange) bool {
				return notSimulated[strings.Join(x.Argv, " ")]
			})
			names := &transcript.Names{Fixed: map[string]string{"/dir": m.dir, "/srv": m.srv}, Cells: sim.Cells, Order: sim.SortUnorderedOutput}
			transcript.Verify(t, tr, m, names)
		})
	}
}

// TestUnsimulatedCommandsAreInTranscripts checks that every command in notSimulated appears in a
// transcript.
func TestUnsimulatedCommandsAreInTranscripts(t *testing.T) {
	recorded := make(map[string]bool)
	for _, tr := range loadTranscripts(t) {
		for _, x := range tr.Exchanges {
			recorded[strings.Join(x.Argv, " ")] = true
		}
	}
	for line := range notSimulated {
		if !recorded[line] {
			t.Errorf("no transcript has %q", line)
		}
	}
}

// notSimulated lists the recorded commands that the simulator cannot reproduce.
var notSimulated = map[string]bool{
	"zfs inherit nosuch tank/a": true, // This command prints the full property help.
	"zpool get -Hp feature@encryption,feature@bookmarks,feature@bookmark_v2,feature@extensible_dataset tank": true,
	"zfs send tank/cut": true, // This command sends a file system instead of a snapshot.
	// The truncated clones column omits names in an order that depends on a kernel hash table.
	"zfs list -Hp -o name,clones tank/golden@image": true,
	// The simulator's quotas stop neither writes nor the creation of a mountpoint.
	"dd if=/dev/urandom of=/dir/tank/q/three bs=1M count=8 status=none": true,
	"zfs create tank/q/full":                true,
	"zfs clone tank/q@s1 tank/q/clone":      true,
	"zfs list -Hp -o name -r -t all tank/q": true,
	"zfs destroy tank/q@s1":                 true,
	// Key files are not simulated.
	"zfs receive -u -o encryption=on -o keyformat=hex -o keylocation=file:///dir/key tank/withKey": true,
}

// transcriptMachine replays transcripts. It simulates zfs and exportfs, turns disruptive commands
// into injected faults, and really runs commands that only touch files.
type transcriptMachine struct {
	z       *sim.ZFS
	exports *sim.Exports
	dir     string
	srv     string
	undo    map[string]func()
	restore func() error
}

func newTranscriptMachine(t *testing.T) *transcriptMachine {
	dir := t.TempDir()
	z, err := sim.NewZFS(dir, sim.Pool{Name: "tank", Size: 448<<20 + 1<<18}, sim.Pool{Name: "other", Size: 112 << 20}, sim.Pool{Name: "frail", Size: 112 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "disks"), 0o755); err != nil {
		t.Fatal(err)
	}
	return &transcriptMachine{z: z, exports: sim.NewExports(), dir: dir, srv: t.TempDir(), undo: make(map[string]func())}
}

func (m *transcriptMachine) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	line := strings.Join(append([]string{c.Name}, c.Args...), " ")
	switch c.Name {
	case "zfs", "cat":
		return m.z.Run(ctx, c)
	case "exportfs":
		return m.exports.Run(ctx, c)
	case "setpriv":
		allow := m.z.Deny()
		defer allow()
		at := slices.IndexFunc(c.Args, func(arg string) bool { return !strings.HasPrefix(arg, "-") })
		return m.z.Run(ctx, tool.Cmd{Name: c.Args[at], Args: c.Args[at+1:]})
	case "zpool":
		return m.runZpool(ctx, c)
	case "mount", "umount":
		return tool.Result{}, m.simulateMount(c)
	case "dmsetup":
		if strings.Contains(line, "error") {
			m.undo["frail"] = m.z.Suspend("frail")
		}
		return tool.Result{}, nil
	case "sh":
		// Run shell commands in the foreground: simulated writes never hang, and must not outlive
		// the test's directory.
		c.Args[len(c.Args)-1] = strings.TrimSuffix(c.Args[len(c.Args)-1], "&")
	case "dd", "ls", "mkdir", "rm":
	default:
		return tool.Result{}, fmt.Errorf("no such tool in transcripts: %s", line)
	}
	return tool.NewMachine().Run(ctx, c)
}

func (m *transcriptMachine) runZpool(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	var err error
	switch c.Args[0] {
	case "export":
		m.restore, err = m.z.Export(c.Args[1])
	case "import":
		err = m.restore()
	case "clear":
		m.undo["frail"]()
		delete(m.undo, "frail")
	default:
		return m.z.Run(ctx, c)
	}
	return tool.Result{}, err
}

// simulateMount marks a file system as busy while another one is mounted inside it.
func (m *transcriptMachine) simulateMount(c tool.Cmd) error {
	at := c.Args[len(c.Args)-1]
	name, ok := strings.CutPrefix(filepath.Dir(at), m.dir+"/")
	switch {
	case filepath.Dir(at) == m.srv:
		// Ignore mounts of exported directories, because the export table does not depend on them.
		return nil
	case !ok:
		return errors.New("a mount elsewhere")
	case c.Name == "umount":
		m.undo[at]()
		return nil
	}
	release, err := m.z.Occupy(name)
	m.undo[at] = release
	return err
}

func (m *transcriptMachine) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	return m.z.Stream(ctx, c, stdin, stdout)
}
