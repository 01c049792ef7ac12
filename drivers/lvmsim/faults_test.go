package lvmsim_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// runLVM runs an LVM command line on all disks.
func (m *replayMachine) runLVM(ctx context.Context, line string) error {
	words := strings.Fields(line)
	_, err := m.LVM.Run(ctx, tool.Cmd{Name: words[0], Args: append([]string{"--devices", disks[0], "--devices", disks[1]}, words[1:]...)})
	return err
}

const createR1 = "lvcreate -y -W n -V 4194304b --thinpool pool -n r1 vg"

// A driver trusts all LVM output, so the simulator must reject unrecorded commands instead of
// inventing output.
func TestUnrecordedCommandsAreRejected(t *testing.T) {
	m := newMachine(t)
	for _, line := range []string{
		"lvs vg", "vgs vg", "lvcreate -y -L 4194304b -n r1 vg", "lvcreate -y -V 4194304b --thinpool pool -n r1 vg", "lvcreate -s -n r1 vg/pool",
		"lvs --reportformat json --units b --nosuffix -o lv_attr vg", "lvs --reportformat json --units g --nosuffix -o lv_name vg",
		"lvremove -f vg/pool", "lvremove -f vg", "lvchange -a n vg/pool", "lvchange -a ay vg/pool", "lvchange vg/pool", "lvextend -L +4194304b vg/pool",
		"lvrename vg pool other", "vgrename vg",
	} {
		if err := m.runLVM(t.Context(), line); err == nil || errors.As(err, new(*tool.ExitError)) || !strings.HasPrefix(err.Error(), "lvmsim: not simulated") {
			t.Errorf("%s: %v; want an error of the simulator", line, err)
		}
	}
	if _, err := m.LVM.Run(t.Context(), tool.Cmd{Name: "lvremove", Args: []string{"-f", "vg/r1"}}); err == nil || !strings.Contains(err.Error(), "without --devices") {
		t.Errorf("a command that reads every disk: %v", err)
	}
}

func TestOpenDeviceIsInUse(t *testing.T) {
	m := newMachine(t)
	if err := m.runLVM(t.Context(), createR1); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(filepath.Join(m.dir, "dev", "vg", "r1"))
	if err != nil {
		t.Fatal(err)
	}
	if err := m.runLVM(t.Context(), "lvremove -f vg/r1"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("lvremove of an open device: %v", err)
	}
	f.Close()
	if err := m.runLVM(t.Context(), "lvremove -f vg/r1"); err != nil {
		t.Error(err)
	}
}

func TestInjectedFaultsFailCommands(t *testing.T) {
	m := newMachine(t)
	m.FailNext("Something new.")
	var exit *tool.ExitError
	if err := m.runLVM(t.Context(), createR1); !errors.As(err, &exit) || exit.Code != 5 || string(exit.Stderr) != "  Something new.\n" {
		t.Errorf("command after FailNext = %v, want the injected failure", err)
	}
	putBack := m.Pull(disks[1])
	if err := m.runLVM(t.Context(), createR1); err == nil || !strings.Contains(err.Error(), "while PVs are missing") {
		t.Errorf("lvcreate without a disk: %v", err)
	}
	putBack()
	if err := m.runLVM(t.Context(), createR1); err != nil {
		t.Error(err)
	}
}

// A hanging command has no effect, and fails with a timeout when its deadline expires.
func TestHangBlocksCommands(t *testing.T) {
	m := newMachine(t)
	synctest.Test(t, func(t *testing.T) {
		release := m.Hang()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := m.runLVM(ctx, createR1); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("killed by a deadline: %v", err)
		}
		go func() {
			time.Sleep(time.Minute)
			release()
		}()
		if err := m.runLVM(t.Context(), createR1); err != nil {
			t.Error(err)
		}
	})
	if _, err := m.Occupy("r1", lvmsim.Mounted); err != nil {
		t.Error(err)
	}
}
