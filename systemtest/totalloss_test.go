package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestRebuildAfterTotalLoss follows docs/operations/total-loss.md. The repository has moved, one share
// has a backup only in a later project, one has grown and one was encrypted since the state was saved,
// and one loses its newest backup.
func TestRebuildAfterTotalLoss(t *testing.T) {
	t.Parallel()
	skipUnlessVolumeSharesRun(t)
	withNetworkOf(t, local.Config{Executable: binary}, 8*time.Minute, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		n.mustSucceed(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
		n.mustSucceed(os.WriteFile("/mnt/password", []byte("secret\n"), 0o600))
		n.mustSucceed(n.Start(t.Context(), 3))
		n.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		n.mustRun(nil, "protocol", "enable", "smb")
		n.mustRun(nil, "protocol", "enable", "nbd")
		image := bytes.Repeat([]byte("data"), 1<<20)
		n.mustSucceed(os.WriteFile("/mnt/db.raw", image, 0o600))
		n.mustRun(nil, "volume", "import", "db", "/mnt/db.raw", "--type", "mirrored")
		n.createMirroredEncryptedType("secret", cairn.FormatBlock)
		n.mustRun(nil, "volume", "import", "vault", "/mnt/db.raw", "--type", "mirrored")
		n.mustRun(nil, "repository", "add", "nas", "/mnt/nas", "--password-file", "/mnt/password")
		smbclient := n.createSMBShare()
		n.mustSucceed(smbclient("put /mnt/password file"))
		// A user who gets her first rule after the rebuild, with the password from before it.
		n.mustSucceed(os.WriteFile("/mnt/ann", []byte("her own password"), 0o600))
		n.mustRun(nil, "user", "add", "annie", "--project", "default", "--role", "reader", "--password-file", "/mnt/ann")
		docs, solo, unsaved := n.createReplicatedShare("docs", 2), n.createShare("solo", "100MiB"), n.createShare("unsaved", "100MiB")
		docs.writeFile("file", "docs")
		n.putFile(solo, "file", []byte("solo"))
		n.mustRun(nil, "backup", "schedule", "team", "1d", "--keep", "7", "--to", "nas")
		n.awaitOutput("backup list nas team", "team@")

		n.awaitOutput("status", "state is not saved")
		var planned cairnv1.PlanStateBackupsResponse
		n.mustRun(&planned, "cluster", "backup-schedule", "1w", "--to", "nas")
		n.mustSucceed(os.WriteFile("/mnt/passphrase", []byte(planned.GetPassphrase()), 0o600))
		n.mustRun(nil, "share", "extend", "solo", "200MiB")
		n.createShare("late", "100MiB")
		n.mustRun(nil, "volume", "set", "vault", "--type", "secret")
		for _, name := range []string{"volume/db", "volume/vault", "docs", "late", "solo", "solo"} {
			n.mustRun(nil, "backup", "create", name, "--to", "nas")
		}
		var offer cairnv1.OfferShareResponse
		n.mustRun(&offer, "share", "transfer", "unsaved")
		n.mustRun(nil, "share", "accept", offer.GetKey(), "--project", "other", "--close-access")
		n.mustRun(nil, "backup", "create", "unsaved", "--project", "other", "--to", "nas")

		for _, s := range n.Servers() {
			n.mustSucceed(s.Kill())
			n.mustSucceed(os.RemoveAll(s.DataDir()))
		}
		n.mustSucceed(os.Rename("/mnt/nas", "/mnt/copy"))
		chosen := n.rebuildFirstNode()
		lost, err := filepath.Glob("/mnt/copy/snapshots/" + chosen + "*")
		n.mustSucceed(errors.Join(err, os.Remove(lost[0])))
		before := modificationTimes(t, "/mnt/copy")
		n.startAndRejoin()

		n.awaitOutput("share list", `docs +\S+ +available.*team +400MiB +available`)
		n.waitUntil(time.Minute, "the file at the old address, with the old password", func(context.Context) (bool, error) {
			err := smbclient("get file /mnt/back")
			got, _ := os.ReadFile("/mnt/back")
			return string(got) == "secret\n", err
		})
		var team cairnv1.Share
		n.mustRun(nil, "access", "allow", "team", "user", "annie", "rw")
		n.mustRun(&team, "share", "show", "team")
		office{n.cluster}.awaitLogin(cairn.ExportLocation{URL: team.GetLocations()[0].GetUrl()}, "annie", "her own password", true)
		docs.awaitReplicasInSync(2)
		n.awaitOutput("volume list", `db +\S+ +available`)
		n.expectOutput("volume export db /mnt/back.raw", 0, "")
		if got, err := os.ReadFile("/mnt/back.raw"); !bytes.Equal(got, image) {
			t.Errorf("volume db has %.20q, %v", got, err)
		}
		n.awaitOutput("status", `valid again.*share/solo[^\n]*could not be restored.*share/unsaved[^\n]*no backup`)
		for _, s := range []share{solo, unsaved} {
			if _, err := readDAVFile(t.Context(), s.files, "file"); !strings.Contains(fmt.Sprint(err), "503") {
				t.Errorf("share %s without its data: got %v, want status 503", s.GetName(), err)
			}
		}
		n.expectOutput("backup resume nas solo", 0, `200MiB +available`)
		if got := n.getFile(solo, "file"); string(got) != "solo" {
			t.Errorf("share solo has %q", got)
		}
		n.expectOutput("backup resume nas unsaved --project other", exitPrecondition, "belongs to project other")
		n.mustRun(nil, "share", "delete", "unsaved", "--yes")
		n.expectOutput("backup resume nas volume/vault", exitPrecondition, "volume/vault is not encrypted")
		n.mustRun(nil, "volume", "delete", "vault", "--yes")
		n.expectOutput("backup create solo --to nas", exitPrecondition, "must confirm")
		n.expectOutput("backup delete nas docs --yes", exitPrecondition, "must confirm")
		if after := modificationTimes(t, "/mnt/copy"); !maps.Equal(before, after) {
			t.Errorf("the repository has changed before the confirmation, from %v to %v", before, after)
		}
		n.mustRun(nil, "cluster", "confirm-restore", "--yes")
		n.awaitOutput("status", "is healthy.*state was last saved")
		n.mustRun(nil, "backup", "create", "team", "--to", "nas")

		n.mustSucceed(os.Rename("/mnt/copy", "/mnt/away"))
		n.mustRun(nil, "cluster", "backup-schedule", "1w", "--to", "nas", "--wait=false")
		n.waitUntil(3*time.Minute, "a condition for the state's backup", func(context.Context) (bool, error) {
			return strings.Contains(n.runCLI("status").stdout, "state_backup fails"), nil
		})
	})
}

// rebuildFirstNode empties the pools, and returns the ID of the backup that the share solo gets.
func (n *networkCluster) rebuildFirstNode() string {
	flags := []string{"/mnt/copy", "--config", n.Servers()[0].File, "--yes", "--password-file", "/mnt/password", "--passphrase-file", "/mnt/passphrase"}
	run := func(verb string, more ...string) cliResult {
		return n.runLocalCommand("", slices.Concat([]string{"cluster", verb}, flags, more)...)
	}
	run("rebuild").expectFailure(n.t, exitPrecondition, "may have newer data")
	if o := run("restore", "--dry-run"); o.code != 0 {
		n.t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	for _, s := range n.Servers() {
		n.mustSucceed(os.RemoveAll(s.PoolDir()))
	}
	run("rebuild", "--password-file", "/mnt/passphrase").expectFailure(n.t, exitPrecondition, "another password")
	run("rebuild", "--passphrase-file", "/mnt/password").expectFailure(n.t, 1, "wrong passphrase")
	out, err := exec.CommandContext(n.t.Context(), binary, append([]string{"cluster", "rebuild"}, flags...)...).CombinedOutput()
	found := regexp.MustCompile(`(?s)valid again.*solo in project default gets backup (\w+).*unsaved[^\n]*NO BACKUP[^\n]*project other can restore.*late[^\n]*not in the state`).FindStringSubmatch(string(out))
	if err != nil || found == nil {
		n.t.Fatalf("cluster rebuild: %v: %s", err, out)
	}
	return found[1]
}

// startAndRejoin starts the first node of a restored cluster, and lets the others join it.
func (c *cluster) startAndRejoin() { c.startAndRejoinOnly(c.Servers()[1:]) }

func (c *cluster) startAndRejoinOnly(others []*local.Server) {
	c.mustSucceed(c.Servers()[0].Start())
	c.mustSucceed(c.AwaitUp(c.t.Context(), c.Servers()[0]))
	for _, s := range others {
		token := c.runCLI("node", "token", "create", "--name", s.Name, "--rejoin")
		if o := c.runLocalCommand(token.stdout, "node", "join", "-", "--config", s.File); o.code != 0 {
			c.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
		c.mustSucceed(s.Start())
	}
}

// modificationTimes includes directories, whose times reveal a lock that has come and gone.
func modificationTimes(t *testing.T, dir string) map[string]int64 {
	times := make(map[string]int64)
	if err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			times[path] = info.ModTime().UnixNano()
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return times
}
