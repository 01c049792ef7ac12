package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newBootImage returns a raw disk image that starts with a boot sector.
func newBootImage(size int) []byte { return bytes.Repeat([]byte{0x55, 0xaa}, size/2) }

// exerciseImages imports a disk image as a volume and exports it again.
func (l *workloadScenario) exerciseImages(ctx context.Context) error {
	name, file := l.uniqueName("imported"), filepath.Join(l.t.TempDir(), "disk.raw")
	if err := os.WriteFile(file, newBootImage(1<<20), 0o600); err != nil {
		return err
	}
	if err := l.runCommand(ctx, nil, "volume", "import", name, file, "--format", "raw"); err != nil {
		return err
	}
	l.exists["volume/"+name] = true
	if err := l.verifyImportedImage(ctx, name); err != nil {
		return err
	}
	return l.deleteShare(ctx, "volume/"+name)
}

func (l *workloadScenario) verifyImportedImage(ctx context.Context, name string) error {
	file := filepath.Join(l.t.TempDir(), "back.raw")
	if err := l.runCommand(ctx, nil, "volume", "export", name, file); err != nil {
		return err
	}
	got, err := os.ReadFile(file)
	if err == nil && !bytes.Equal(got, newBootImage(1<<20)) {
		err = fmt.Errorf("%s: is available, but differs from its image", name)
	}
	return err
}

// checkImportedVolumesComplete checks that every imported volume is complete.
func (l *workloadScenario) checkImportedVolumesComplete(shares map[string]bool) {
	l.t.Helper()
	for name := range shares {
		if strings.HasPrefix(name, "volume/imported-") {
			l.awaitVolumeDetached(name) // An export that the kill interrupted may have left an attachment.
			l.cluster.mustSucceed(l.verifyImportedImage(l.t.Context(), name))
		}
	}
}

func (c *cluster) awaitVolumeDetached(volume string) {
	c.t.Helper()
	c.waitUntil(3*cairn.TransferLease, "no attachment of "+volume, func(context.Context) (bool, error) {
		o := c.runCLI("volume", "attachments", volume, "-o", "name")
		return o.code == 0 && o.stdout == "", nil
	})
}

// startImageTransfer starts an import or export command, and returns when its qemu-img child has
// connected to the volume.
func (h *volumeHost) startImageTransfer(temp string, args ...string) (cli *exec.Cmd, qemu int) {
	h.t.Helper()
	cli = exec.Command(binary, args...)
	cli.Env = append(os.Environ(), "TMPDIR="+temp, "CAIRN_CONFIG="+h.AdminFile())
	h.mustSucceed(cli.Start())
	h.t.Cleanup(func() { _, _ = cli.Process.Kill(), cli.Wait() }) // The process has usually exited already.
	h.waitUntil(time.Minute, "qemu-img", func(context.Context) (bool, error) {
		lists, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", cli.Process.Pid))
		for _, list := range lists {
			// Ignore the error, because the CLI's thread may have exited since the Glob.
			children, _ := os.ReadFile(list)
			for child := range strings.FieldsSeq(string(children)) {
				if line, _ := os.ReadFile("/proc/" + child + "/cmdline"); bytes.Contains(line, []byte("driver=nbd")) {
					qemu, err = strconv.Atoi(child)
				}
			}
		}
		return qemu != 0, err
	})
	return cli, qemu
}

// TestKilledImageTransferLeavesNothingBehind kills the server or the CLI during an image transfer.
// The tasks must end without intervention and leave no volume, attachment, file or process behind.
func TestKilledImageTransferLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	h, temp := startNBDCluster(t), t.TempDir()
	image := filepath.Join(h.dir, "disk.raw")
	h.mustSucceed(os.WriteFile(image, newBootImage(16<<20), 0o600))
	h.mustRun(nil, "type", "create", "slow", "--format", "block", "--spec", cairn.SpecBytes+"=65536")
	h.mustRun(nil, "volume", "import", "db", image, "--format", "raw")
	h.mustRun(nil, "volume", "set", "db", "--type", "slow")
	importArgs := func(name string) []string {
		return []string{"volume", "import", name, image, "--format", "raw", "--type", "slow"}
	}
	awaitDeleted := func(name string) {
		h.waitUntil(3*cairn.TransferLease, "the deletion of "+name, func(context.Context) (bool, error) {
			return h.runCLI("volume", "show", name).code == exitNotFound, nil
		})
	}

	interrupted, _ := h.startImageTransfer(temp, importArgs("first")...)
	server := h.Servers()[0]
	h.mustSucceed(server.Kill())
	h.mustSucceed(server.Start())
	h.mustSucceed(h.AwaitUp(t.Context(), server))
	if interrupted.Wait() == nil {
		t.Error("an import succeeded although its server was killed")
	}
	awaitDeleted("first")
	if tasks := h.runCLI("task", "list", "--all").stdout; !regexp.MustCompile(`first +import +failed`).MatchString(tasks) {
		t.Errorf("the failed import is not in the list:\n%s", tasks)
	}

	var orphans []int
	for _, args := range [][]string{importArgs("second"), {"volume", "export", "db", filepath.Join(temp, "db.qcow2")}} {
		cli, qemu := h.startImageTransfer(temp, args...)
		h.mustSucceed(cli.Process.Kill())
		orphans = append(orphans, qemu)
		if args[1] == "import" {
			var volume cairnv1.Share
			if h.mustRun(&volume, "volume", "show", "second"); volume.GetStatus() != string(cairn.StatusImporting) {
				t.Errorf("status %q during the import", volume.GetStatus())
			}
		}
	}
	awaitDeleted("second")
	h.awaitVolumeDetached("db")
	for _, pid := range orphans {
		if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(line, []byte("qemu-img")) {
			t.Errorf("qemu-img (PID %d) is still running after the CLI exited", pid)
		}
	}
	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
	var again cairnv1.Share
	if h.mustRun(&again, "volume", "import", "second", image, "--format", "raw"); !again.GetBootable() || again.GetStatus() != string(cairn.StatusAvailable) {
		t.Errorf("imported again: %v, want an available, bootable volume", &again)
	}
}
