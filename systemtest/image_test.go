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

// bootImage is a raw disk that begins with a boot sector.
func bootImage(size int) []byte { return bytes.Repeat([]byte{0x55, 0xaa}, size/2) }

// useImages imports a volume and exports it again.
func (l *life) useImages(ctx context.Context) error {
	name, file := l.name("imported"), filepath.Join(l.t.TempDir(), "disk.raw")
	if err := os.WriteFile(file, bootImage(1<<20), 0o600); err != nil {
		return err
	}
	if err := l.do(ctx, nil, "volume", "import", name, file, "--format", "raw"); err != nil {
		return err
	}
	l.there["volume/"+name] = true
	if err := l.hasImage(ctx, name); err != nil {
		return err
	}
	return l.remove(ctx, "volume/"+name)
}

func (l *life) hasImage(ctx context.Context, name string) error {
	file := filepath.Join(l.t.TempDir(), "back.raw")
	if err := l.do(ctx, nil, "volume", "export", name, file); err != nil {
		return err
	}
	got, err := os.ReadFile(file)
	if err == nil && !bytes.Equal(got, bootImage(1<<20)) {
		err = fmt.Errorf("%s: is available, but differs from its image", name)
	}
	return err
}

// checkImports demands that every imported volume is complete.
func (l *life) checkImports(shares map[string]bool) {
	l.t.Helper()
	for name := range shares {
		if strings.HasPrefix(name, "volume/imported-") {
			l.awaitDetached(name) // from an export that the kill interrupted
			l.cluster.check(l.hasImage(l.t.Context(), name))
		}
	}
}

func (c *cluster) awaitDetached(volume string) {
	c.t.Helper()
	c.await(3*cairn.TransferLease, "no attachment of "+volume, func(context.Context) (bool, error) {
		o := c.cli("volume", "attachments", volume, "-o", "name")
		return o.code == 0 && o.stdout == "", nil
	})
}

// startCopy starts the command line, and returns when its qemu-img has connected to the volume.
func (h *volumeHost) startCopy(temp string, args ...string) (cli *exec.Cmd, qemu int) {
	h.t.Helper()
	cli = exec.Command(binary, args...)
	cli.Env = append(os.Environ(), "TMPDIR="+temp, "CAIRN_CONFIG="+h.AdminFile())
	h.check(cli.Start())
	h.t.Cleanup(func() { _, _ = cli.Process.Kill(), cli.Wait() }) // it has usually ended
	h.await(time.Minute, "qemu-img", func(context.Context) (bool, error) {
		lists, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", cli.Process.Pid))
		for _, list := range lists {
			children, _ := os.ReadFile(list) // the thread may have ended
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

// TestKillDuringImportAndExport: after kill -9 of the server or the command line, the tasks end by
// themselves and leave no volume, attachment, file or process.
func TestKillDuringImportAndExport(t *testing.T) {
	t.Parallel()
	h, temp := startNBD(t), t.TempDir()
	image := filepath.Join(h.dir, "disk.raw")
	h.check(os.WriteFile(image, bootImage(16<<20), 0o600))
	h.must(nil, "type", "create", "slow", "--format", "block", "--spec", cairn.SpecBytes+"=65536")
	h.must(nil, "volume", "import", "db", image, "--format", "raw")
	h.must(nil, "volume", "set", "db", "--type", "slow")
	importing := func(name string) []string {
		return []string{"volume", "import", name, image, "--format", "raw", "--type", "slow"}
	}
	awaitGone := func(name string) {
		h.await(3*cairn.TransferLease, "the deletion of "+name, func(context.Context) (bool, error) {
			return h.cli("volume", "show", name).code == exitNotFound, nil
		})
	}

	interrupted, _ := h.startCopy(temp, importing("first")...)
	server := h.Servers()[0]
	h.check(server.Kill())
	h.check(server.Start())
	h.check(h.AwaitUp(t.Context(), server))
	if interrupted.Wait() == nil {
		t.Error("an import succeeded although its server was killed")
	}
	awaitGone("first")
	if tasks := h.cli("task", "list", "--all").stdout; !regexp.MustCompile(`first +import +failed`).MatchString(tasks) {
		t.Errorf("the failed import is not in the list:\n%s", tasks)
	}

	var orphans []int
	for _, args := range [][]string{importing("second"), {"volume", "export", "db", filepath.Join(temp, "db.qcow2")}} {
		cli, qemu := h.startCopy(temp, args...)
		h.check(cli.Process.Kill())
		orphans = append(orphans, qemu)
		if args[1] == "import" {
			var volume cairnv1.Share
			if h.must(&volume, "volume", "show", "second"); volume.GetStatus() != string(cairn.StatusImporting) {
				t.Errorf("status %q during the import", volume.GetStatus())
			}
		}
	}
	awaitGone("second")
	h.awaitDetached("db")
	for _, pid := range orphans {
		if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(line, []byte("qemu-img")) {
			t.Errorf("qemu-img (%d) has outlived its command", pid)
		}
	}
	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
	var again cairnv1.Share
	if h.must(&again, "volume", "import", "second", image, "--format", "raw"); !again.GetBootable() || again.GetStatus() != string(cairn.StatusAvailable) {
		t.Errorf("imported again: %v, want an available, bootable volume", &again)
	}
}
