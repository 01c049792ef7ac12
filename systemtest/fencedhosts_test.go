package systemtest

import (
	"context"
	"crypto/x509"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestReattachEnablesStoredDefinition reboots a node while two hosts have unflushed writes.
func TestReattachEnablesStoredDefinition(t *testing.T) {
	t.Parallel()
	if err := exec.Command("unshare", "--mount", "true").Run(); err != nil {
		t.Skipf("needs root, to change the boot ID: %v", err)
	}
	c := startCluster(t, 1)
	ca, err := c.CA()
	c.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	write := func(a *cairnv1.Attachment) error {
		host, err := nbd.Dial(t.Context(), a.GetUrls()[0], roots, syncTimeout)
		if err != nil {
			return err
		}
		defer host.Conn().Close()
		return host.Write(make([]byte, 4096), 0)
	}
	stored := map[string]*cairnv1.Attachment{"db": {}, "old": {}}
	for name, attachment := range stored {
		// Without a second replica, no timing can make the volume count as flushed.
		c.mustRun(nil, "type", "create", name, "--format", "block", "--spec", "replication_type=sync", "--spec", "min_copies=1")
		c.mustRun(nil, "volume", "create", name, "--size", "8MiB", "--type", name, "--replicas", "1")
		c.mustRun(attachment, "volume", "attach", name, "--host", "web1")
		c.mustSucceed(write(attachment))
	}
	c.restartAll(func(s *local.Server) error { return errors.Join(s.Kill(), s.ChangeBootID()) })
	for name := range stored {
		c.waitUntil(syncTimeout, "the host to be fenced", func(context.Context) (bool, error) {
			list := c.runCLI("volume", "attachments", name).stdout
			return strings.Contains(list, "fenced") && strings.Count(list, "web1") == 1, nil
		})
	}
	if status := c.runCLI("status").stdout; !strings.Contains(status, "host web1 is fenced") {
		t.Errorf("status:\n%s", status)
	}
	c.mustRun(nil, "volume", "reattach", "db", "--dry-run")
	c.mustRun(nil, "volume", "reattach", "db", "--host", "web2", "--yes")
	if c.runCLI("volume", "reattach", "db").code == 0 || write(stored["db"]) == nil {
		t.Error("the host continues without a confirmation")
	}
	c.mustRun(nil, "volume", "detach", "old", "--host", "web1")
	c.mustRun(nil, "volume", "reattach", "--all", "--project", "*", "--yes")
	c.mustSucceed(write(stored["db"]))
	if write(stored["old"]) == nil {
		t.Error("the detached host can write")
	}
	if status := c.runCLI("status").stdout; strings.Contains(status, "is fenced") {
		t.Errorf("status:\n%s", status)
	}
}
