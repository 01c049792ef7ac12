package lvmsim_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// disks lists the physical volumes of the volume group vg in every transcript.
var disks = []string{"/dev/loop10", "/dev/loop11"}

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

// The simulator's output must match that of the real tools exactly.
func TestSimulatorMatchesTranscripts(t *testing.T) {
	for name, tr := range loadTranscripts(t) {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			tr.Exchanges = slices.DeleteFunc(tr.Exchanges, func(x transcript.Exchange) bool { return notSimulated[strings.Join(x.Argv, " ")] })
			transcript.Verify(t, tr, m, &transcript.Names{Fixed: map[string]string{"/dev/vg": filepath.Join(m.dir, "dev", "vg")}, Cells: lvmsim.Cells})
		})
	}
}

// notSimulated lists the commands in the transcripts that the simulator does not support.
var notSimulated = map[string]bool{
	// These commands run with a disk missing, and change the metadata on the other disks. No driver
	// may run them.
	"lvchange --devices /dev/loop10 --addtag x vg/r1": true,
	"lvremove --devices /dev/loop10 -f vg/r1":         true,
	"lvs --devices /dev/loop10 --config log/report_command_log=0 --reportformat json --units b --nosuffix -o lv_name vg": true,
	// These commands fill up an undersized snapshot. Tests use InvalidateSnapshot instead.
	commandOnBothDisks("lvcreate", "-y -s -c 64k -p r -L 4194304b -n r2+s1 vg/r2"):                                                                              true,
	commandOnBothDisks("lvs", "--config log/report_command_log=0 --reportformat json --units b --nosuffix -o lv_snapshot_invalid,vg_missing_pv_count vg/r2+s1"): true,
	"cmp -n 65536 /dev/vg/r2+s1 /dev/vg/r2":       true,
	commandOnBothDisks("lvremove", "-f vg/r2+s1"): true,
}

func commandOnBothDisks(name, rest string) string {
	return name + " --devices /dev/loop10 --devices /dev/loop11 " + rest
}

// replayMachine runs the commands of the recorded transcripts. It simulates the LVM commands.
// Commands that only read or write a device really run, on the volume's backing file.
type replayMachine struct {
	*lvmsim.LVM
	dir           string
	releaseDevice func()
}

func newMachine(t *testing.T) *replayMachine {
	t.Helper()
	dir := t.TempDir()
	l, err := lvmsim.New(dir, lvmsim.Group{Name: "vg", Disks: disks, Size: 592 << 20, Pool: "pool", PoolSize: 48 << 20})
	if err != nil {
		t.Fatal(err)
	}
	return &replayMachine{LVM: l, dir: dir}
}

func (m *replayMachine) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	switch line := c.String(); {
	case strings.HasPrefix(line, "sh testdata/killed.sh"):
		m.KillNext(map[string]lvmsim.Moment{"1": lvmsim.BeforeCut, "2": lvmsim.BeforeValid}[c.Args[1]])
		_, err := m.LVM.Run(ctx, tool.Cmd{Name: c.Args[3], Args: c.Args[4:]})
		var exit *tool.ExitError
		if !errors.As(err, &exit) || exit.Signal != syscall.SIGKILL {
			return tool.Result{}, fmt.Errorf("%s was not killed: %w", c, err)
		}
		return tool.Result{}, tool.NewExitError(c, 137, nil, nil)
	case strings.Contains(line, "create_thin"):
		m.FillMetadata(76.27)
		return tool.Result{}, nil
	case c.Name == "dd", c.Name == "ls", c.Name == "cmp", c.Name == "sh":
		return tool.NewMachine().Run(ctx, c)
	case c.Name == "blkdiscard":
		return tool.NewMachine().Run(ctx, tool.Cmd{Name: "fallocate", Args: append([]string{"--punch-hole"}, c.Args...)})
	case strings.HasPrefix(line, "losetup -d"), c.Name == "umount", strings.HasPrefix(line, "dmsetup remove"):
		m.releaseDevice()
		return tool.Result{}, nil
	case c.Name == "losetup":
		f, err := os.Open(c.Args[1])
		m.releaseDevice = func() { f.Close() }
		return tool.Result{}, err
	case c.Name == "mkfs.ext4":
		return tool.Result{}, nil
	case c.Name == "mount":
		return m.markTestVolumeBusy(lvmsim.Mounted)
	case strings.HasPrefix(line, "dmsetup create"):
		return m.markTestVolumeBusy(lvmsim.Stacked)
	}
	return m.LVM.Run(ctx, c)
}

func (m *replayMachine) markTestVolumeBusy(use lvmsim.Use) (_ tool.Result, err error) {
	m.releaseDevice, err = m.Occupy("r1", use)
	return tool.Result{}, err
}
