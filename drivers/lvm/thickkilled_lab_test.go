//go:build lab

package lvm_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// killingRunner is a Runner that kills lvcreate at one of its ioctl calls.
type killingRunner struct {
	lvm.Runner
	at    int    // 1-based number of the ioctl at which to kill; 0 means no kill
	trace string // file that receives the strace output of the last lvcreate
}

func (k *killingRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Name == "lvcreate" {
		args := []string{"-o", k.trace, "-e", "trace=ioctl"}
		if k.at > 0 {
			args = append(args, "-e", "inject=ioctl:signal=KILL:when="+strconv.Itoa(k.at))
		}
		c.Name, c.Args = "strace", slices.Concat(args, []string{"lvcreate"}, c.Args)
	}
	return k.Runner.Run(ctx, c)
}

// TestLabThickVolumeSurvivesLVCreateKillSweep kills lvcreate each time it has suspended a device
// for a snapshot. Without repair, the volume's users would hang for ever. The test takes two
// minutes under emulation, so only `make lab-sweep` runs it.
func TestLabThickVolumeSurvivesLVCreateKillSweep(t *testing.T) {
	m, _, group, remove := newThickLabMachine(t)
	group(t)
	defer remove()
	k := &killingRunner{Runner: m.Runner, trace: t.TempDir() + "/calls"}
	m.Runner = k
	p, err := lvm.OpenThick(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	object, err := p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 64 << 20, Format: cairn.FormatBlock})
	must(t, err)
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s0")
	must(t, err)
	calls, err := os.ReadFile(k.trace)
	must(t, err)
	var suspends []int
	for i, line := range strings.Split(string(calls), "\n") {
		if strings.Contains(line, "DM_DEV_SUSPEND") {
			suspends = append(suspends, i+1)
		}
	}
	t.Logf("lvcreate suspends and resumes at calls %v", suspends)
	for i, call := range testshard.Select(t, suspends) {
		snap := cairn.SnapshotID("s" + strconv.Itoa(i+1))
		k.at = call + 1
		_, err := p.CreateSnapshot(t.Context(), "r1", 1, snap)
		k.at = 0
		t.Logf("killed at call %d: %v", call+1, err)
		text := "written after " + string(snap)
		written := make(chan error, 1)
		go func() { written <- writeTextToVolume(object.Root, text) }()
		select {
		case err := <-written:
			must(t, err)
		case <-time.After(30 * time.Second):
			t.Fatalf("killed at call %d: the volume hangs", call+1)
		}
		for range 2 {
			if _, err = p.CreateSnapshot(t.Context(), "r1", 1, snap); err == nil || !errors.Is(err, cairn.ErrUnavailable) {
				break
			}
			t.Logf("try again: %v", err)
		}
		must(t, err)
		object, err := p.Stat(t.Context(), "r1")
		must(t, err)
		at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == snap })
		if data, err := os.ReadFile(object.Snapshots[at].Root); err != nil || !bytes.Contains(data, []byte(text)) {
			t.Errorf("%s lacks data that was written before the snapshot: %v", snap, err)
		}
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, snap))
	}
}
