//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabOSBrick attaches a volume as Nova does: with Cinder's attachments API and os-brick. It
// then reads what was written through an attachment of Cairn's own.
func TestLabOSBrick(t *testing.T) {
	startInitiator(t)
	c, err := local.New(local.Config{Dir: t.TempDir(), Executable: "cairn", PoolSize: "4GiB", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	server, err := c.Prepare()
	mustSucceed(t, err)
	writeFile(t, server.File, readFile(t, server.File)+"\n[openstack]\n[iscsi]\nserver = \"lio\"\nlisten = [\""+server.Host+":3260\"]\n")
	mustSucceed(t, c.Start(t.Context(), 1))
	o := &operator{t, c}
	o.checkOSBrickData(o.runOSBrick("iSCSI"))
}

func osBrickData() []byte { return bytes.Repeat([]byte("os-brick"), 8<<10) }

// runOSBrick runs testdata/osbrick.py with a volume type whose storage_protocol is given, and
// returns the volume's ID.
func (o *operator) runOSBrick(protocol string) string {
	t, dir, server := o.T, o.TempDir(), o.cluster.Servers()[0]
	ca, err := o.cluster.CA()
	mustSucceed(t, err)
	writeFile(t, filepath.Join(dir, "ca.pem"), string(ca))
	writeFile(t, filepath.Join(dir, "data"), string(osBrickData()))
	writeFile(t, filepath.Join(dir, "password"), "correct horse")
	o.runCLI("user", "password", "admin", "--password-file", filepath.Join(dir, "password"))

	// os-brick runs two programs that its package does not depend on.
	for name, script := range map[string]string{
		"dmidecode": "",
		"lsscsi":    `for disk in /sys/class/scsi_disk/*; do echo "[${disk##*/}] /dev/$(ls "$disk/device/block")"; done`,
	} {
		mustSucceed(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	t.Setenv("PATH", os.Getenv("PATH")+":"+dir)
	// These two halve the time of Python's imports.
	t.Setenv("EVENTLET_NO_GREENDNS", "yes")
	t.Setenv("SETUPTOOLS_USE_DISTUTILS", "stdlib")
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{
		Name: "python3", Args: []string{"testdata/osbrick.py", "https://" + server.HTTPAddress(), dir, protocol}, Stderr: t.Output(),
	})
	if err != nil {
		t.Fatalf("%v\nthe server's log:\n%s", err, readFile(t, server.Log))
	}
	return strings.TrimSpace(string(result.Stdout))
}

// checkOSBrickData reads what os-brick has written to a volume, and deletes the volume.
func (o *operator) checkOSBrickData(volume string) {
	expectOSBrickData(o.T, strings.TrimSpace(o.runCLI("volume", "attach", volume, "--here")))
	o.runCLI("volume", "detach", volume, "--here")
	o.runCLI("volume", "delete", volume, "--yes")
}

func expectOSBrickData(t *testing.T, device string) {
	const gib = 1 << 30
	data := osBrickData()
	disk, err := os.Open(device)
	mustSucceed(t, err)
	for _, offset := range []int64{0, gib} {
		got := make([]byte, len(data))
		if _, err := disk.ReadAt(got, offset); err != nil || !bytes.Equal(got, data) {
			t.Errorf("at offset %d: got %.16q, %v", offset, got, err)
		}
	}
	mustSucceed(t, disk.Close())
}
