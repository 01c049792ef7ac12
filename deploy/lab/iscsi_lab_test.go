//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const initiator = "iqn.1993-08.org.debian:01:lab"

// startInitiator starts the iSCSI initiator in the guest, and loads the kernel's iSCSI target
// modules.
func startInitiator(t *testing.T) {
	t.Helper()
	runCommand(t, "modprobe", "-a", "target_core_mod", "target_core_file", "iscsi_target_mod", "iscsi_tcp")
	if _, err := os.Stat("/sys/kernel/config/target"); err != nil {
		runCommand(t, "mount", "-t", "configfs", "configfs", "/sys/kernel/config")
	}
	writeFile(t, "/etc/iscsi/initiatorname.iscsi", "InitiatorName="+initiator+"\n")
	mustSucceed(t, os.MkdirAll("/run/lock/iscsi", 0o755))
	// The guest has no syslog, so only an iscsid in the foreground can say why a session is stuck.
	runCommand(t, "sh", "-c", "setsid iscsid --foreground </dev/null >/run/iscsid.log 2>&1 &")
	mustSucceed(t, local.Await(t.Context(), "iscsid", func(context.Context) (bool, error) {
		return strings.Contains(readFile(t, "/proc/net/unix"), "@ISCSIADM_ABSTRACT_NAMESPACE"), nil
	}))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("iscsid and the kernel:\n%s", runCommand(t, "sh", "-c", "uniq -c /run/iscsid.log | tail -n 40; dmesg | tail -n 80"))
		}
		runCommand(t, "iscsiadm", "-k", "0")
	})
}

// TestLabVolumeISCSI attaches a volume over iSCSI with "cairn volume attach --here", using the
// kernel's target. Writes must continue through kill -9 of the server and through an extension of
// the volume.
func TestLabVolumeISCSI(t *testing.T) {
	startInitiator(t)
	dir := t.TempDir()
	c, err := local.New(local.Config{Dir: dir, Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	server, err := c.Prepare()
	mustSucceed(t, err)
	config := readFile(t, server.File)
	mustSucceed(t, os.WriteFile(server.File, []byte(config+"\n[iscsi]\nserver = \"lio\"\nlisten = [\""+server.Host+":3260\"]\n"), 0o600))
	mustSucceed(t, c.Start(t.Context(), 1))
	o, mounted := &operator{t, c}, filepath.Join(dir, "mnt")
	mustSucceed(t, os.Mkdir(mounted, 0o755))

	o.runCLI("volume", "create", "db", "--size", "64MiB", "--proto", "iscsi")
	device := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here"))
	if again := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here")); again != device || !strings.HasPrefix(device, "/dev/sd") {
		t.Fatalf("attached as %q, and then as %q", device, again)
	}
	o.checkISCSIAuthentication()
	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, mounted)
	files := &fileWriter{T: t, dir: mounted}
	files.writeFilesDuring("a restart of the server", func() error {
		if err := server.Kill(); err != nil {
			return err
		}
		return c.Revive(t.Context(), server)
	})
	files.writeFilesDuring("an extension", func() error {
		_, err := c.Run(t.Context(), "volume", "extend", "db", "96MiB")
		return err
	})
	runCommand(t, "iscsiadm", "-m", "session", "--rescan")
	if size := strings.TrimSpace(runCommand(t, "blockdev", "--getsize64", device)); size != "100663296" {
		t.Errorf("after the extension the host sees %s bytes", size)
	}
	runCommand(t, "resize2fs", device)
	if _, err := c.Run(t.Context(), "volume", "detach", "db", "--here"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("detach of a mounted disk: %v", err)
	}
	runCommand(t, "umount", mounted)
	o.runCLI("volume", "detach", "db", "--here")
	if _, err := os.Stat(device); err == nil {
		t.Errorf("%s still exists after a detach", device)
	}
	files.remountAndVerify(strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here")))
	runCommand(t, "umount", mounted)
	o.runCLI("volume", "detach", "db", "--here")
}

// checkISCSIAuthentication checks that the target accepts the attached host, and rejects a wrong
// password and a different initiator name.
func (o *operator) checkISCSIAuthentication() {
	o.Helper()
	targetURL := strings.TrimSpace(o.runCLI("volume", "attach", "db"))
	for _, host := range []struct {
		what, initiator, url string
		isAccepted           bool
	}{
		{"the host", initiator, targetURL, true},
		{"the host with a wrong password", initiator, strings.Replace(targetURL, "@", "x@", 1), false},
		{"a foreign initiator with the password", initiator + "2", targetURL, false},
	} {
		if _, err := tool.NewMachine().Run(o.Context(), tool.Cmd{Name: "iscsi-inq", Args: []string{"-i", host.initiator, host.url}}); (err == nil) != host.isAccepted {
			o.Errorf("%s: %v", host.what, err)
		}
	}
}

// fileWriter writes numbered files to a mounted disk and verifies them.
type fileWriter struct {
	*testing.T
	dir   string
	count int
}

// writeFilesDuring writes and syncs files while the do function runs, and one more file after it
// returns.
func (w *fileWriter) writeFilesDuring(what string, do func() error) {
	w.Helper()
	done, before := make(chan error, 1), w.count
	go func() { done <- do() }()
	pace := time.NewTicker(500 * time.Millisecond) // Write slowly, because the host and the servers share one CPU.
	defer pace.Stop()
	for busy := true; busy; w.count++ {
		select {
		case err := <-done:
			mustSucceed(w.T, err)
			busy = false
		case <-pace.C:
		}
		mustSucceed(w.T, w.writeFile(w.count))
	}
	w.Logf("%d files written during %s", w.count-before, what)
}

func (w *fileWriter) pathAndContent(i int) (path string, content []byte) {
	return filepath.Join(w.dir, fmt.Sprint(i)), bytes.Repeat([]byte(fmt.Sprintf("%07d\n", i)), 2<<10)
}

func (w *fileWriter) writeFile(i int) error {
	path, content := w.pathAndContent(i)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|syscall.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	return errors.Join(err, file.Close())
}

// remountAndVerify remounts the disk and checks the content of every file.
func (w *fileWriter) remountAndVerify(device string) {
	w.Helper()
	if _, err := os.Stat(filepath.Join(w.dir, "lost+found")); err == nil {
		runCommand(w.T, "umount", w.dir)
	}
	runCommand(w.T, "mount", device, w.dir)
	for i := range w.count {
		path, want := w.pathAndContent(i)
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			w.Fatalf("file %d of %d has %.20q, %v", i, w.count, got, err)
		}
	}
}
