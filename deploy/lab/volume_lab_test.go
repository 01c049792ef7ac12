//go:build lab

package lab_test

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabNBDWritesSurviveServerRestart attaches a volume over NBD, first with nbd-client as the
// manual describes, and then with "cairn volume attach --here". With the latter, writes must
// continue through kill -9 of the server and through an extension of the volume.
func TestLabNBDWritesSurviveServerRestart(t *testing.T) {
	dir := t.TempDir()
	c, err := local.New(local.Config{Dir: dir, Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	mustSucceed(t, c.Start(t.Context(), 1))
	o, server, mounted := &operator{t, c}, c.Servers()[0], filepath.Join(dir, "mnt")
	mustSucceed(t, os.Mkdir(mounted, 0o755))
	o.runCLI("volume", "create", "db", "--size", "64MiB")

	at, err := url.Parse(strings.TrimSpace(o.runCLI("volume", "attach", "db", "--host", "web1")))
	mustSucceed(t, err)
	ca, err := c.CA()
	mustSucceed(t, err)
	trusted := filepath.Join(dir, "ca-cert.pem")
	mustSucceed(t, os.WriteFile(trusted, ca, 0o600))
	runCommand(t, "modprobe", "nbd")
	runCommand(t, "nbd-client", at.Hostname(), at.Port(), "/dev/nbd7", "-name", strings.TrimPrefix(at.Path, "/"), "-cacertfile", trusted)
	runCommand(t, "mkfs.ext4", "-q", "/dev/nbd7")
	runCommand(t, "mount", "/dev/nbd7", mounted)
	writeFile(t, filepath.Join(mounted, "one"), "by nbd-client")
	runCommand(t, "umount", mounted)
	runCommand(t, "nbd-client", "-d", "/dev/nbd7")
	o.runCLI("volume", "detach", "db", "--host", "web1")

	runCommand(t, "nft", "add table inet lab; add chain inet lab in { type filter hook input priority 0; }; add rule inet lab in tcp dport "+at.Port()+" drop")
	_, err = c.Run(t.Context(), "volume", "attach", "db", "--here", "--timeout", "5s")
	runCommand(t, "nft", "delete", "table", "inet", "lab")
	if err == nil || !strings.Contains(err.Error(), "cannot reach it at "+at.Host) {
		t.Errorf("attach of a volume behind a firewall: %v", err)
	}

	device := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here"))
	if again := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here")); again != device || !strings.HasPrefix(device, "/dev/nbd") {
		t.Fatalf("attached as %q, and then as %q", device, again)
	}
	runCommand(t, "mount", device, mounted)
	if got := readFile(t, filepath.Join(mounted, "one")); got != "by nbd-client" {
		t.Errorf("unexpected file content %q", got)
	}
	if _, err := c.Run(t.Context(), "volume", "detach", "db", "--here"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("detach of a mounted disk: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	waitForSize := func(size string) {
		t.Helper()
		mustSucceed(t, local.Await(ctx, "the new size", func(context.Context) (bool, error) {
			return strings.TrimSpace(runCommand(t, "blockdev", "--getsize64", device)) == size, nil
		}))
	}
	o.runCLI("volume", "extend", "db", "96MiB")
	waitForSize("100663296") // the device grows without a rescan
	o.runCLI("volume", "extend", "db", "128MiB")
	mustSucceed(t, server.Kill())
	written := writeFileAsync(t, mounted, "two", "without a server")
	mustSucceed(t, c.Revive(t.Context(), server))
	mustSucceed(t, <-written)
	// Kill the process that relays between the kernel's NBD client and the server.
	runCommand(t, "pkill", "-9", "-f", "volume disk")
	written = writeFileAsync(t, mounted, "three", "without the relay")
	if again := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here")); again != device {
		t.Errorf("attached as %s, and again as %s", device, again)
	}
	mustSucceed(t, <-written)
	waitForSize("134217728")
	runCommand(t, "resize2fs", device)
	runCommand(t, "umount", mounted)
	o.runCLI("volume", "detach", "db", "--here")

	device = strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here"))
	runCommand(t, "fsck.ext4", "-fn", device)
	runCommand(t, "mount", "-o", "ro", device, mounted)
	if got := readFile(t, filepath.Join(mounted, "two")) + ", " + readFile(t, filepath.Join(mounted, "three")); got != "without a server, without the relay" {
		t.Errorf("unexpected file content %q", got)
	}
	runCommand(t, "umount", mounted)
	o.runCLI("volume", "detach", "db", "--here")
}

// TestLabMountedVolumeSurvivesPromotion promotes another replica of a volume while the guest has it
// mounted and writes to it.
func TestLabMountedVolumeSurvivesPromotion(t *testing.T) {
	dir := t.TempDir()
	c, err := local.New(local.Config{Dir: dir, Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	mustSucceed(t, c.Start(t.Context(), 2))
	o, mounted := &operator{t, c}, filepath.Join(dir, "mnt")
	mustSucceed(t, os.Mkdir(mounted, 0o755))
	o.runCLI("type", "create", "moves", "--format", "block", "--spec", "replication_type=dr")
	o.runCLI("volume", "create", "db", "--size", "64MiB", "--type", "moves", "--replicas", "2")
	device, before := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here")), o.runCLI("volume", "attach", "db")
	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, mounted)
	promoted, files := make(chan error, 1), 0
	go func() {
		_, err := c.Run(t.Context(), "share", "promote", "volume/db", "--yes")
		promoted <- err
	}()
	for moving := true; moving; files++ {
		mustSucceed(t, <-writeFileAsync(t, mounted, strconv.Itoa(files), "text"))
		select {
		case err := <-promoted:
			mustSucceed(t, err)
			moving = false
		default:
		}
	}
	mustSucceed(t, <-writeFileAsync(t, mounted, "last", "text"))
	if after := o.runCLI("volume", "attach", "db"); after == before {
		t.Errorf("the volume is still at %s", after)
	}
	runCommand(t, "umount", mounted)
	runCommand(t, "fsck.ext4", "-fn", device)
	runCommand(t, "mount", device, mounted)
	for i := range files {
		if got := readFile(t, filepath.Join(mounted, strconv.Itoa(i))); got != "text" {
			t.Errorf("file %d has %q", i, got)
		}
	}
	t.Logf("%d files were written meanwhile", files)
	runCommand(t, "umount", mounted)
	o.runCLI("volume", "detach", "db", "--here")
}

// writeFileAsync writes and syncs a file in the background. The returned channel delivers the
// result.
func writeFileAsync(t *testing.T, mounted, name, text string) <-chan error {
	done := make(chan error, 1)
	go func() {
		err := os.WriteFile(filepath.Join(mounted, name), []byte(text), 0o600)
		if err == nil {
			_, err = tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "sync", Args: []string{"-f", mounted}})
		}
		done <- err
	}()
	return done
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	mustSucceed(t, os.WriteFile(path, []byte(text), 0o600))
}
