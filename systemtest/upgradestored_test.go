//go:build upgrade

package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// pieceSize is the unit in which a backup stores a volume.
const pieceSize = 4 << 20

// testUpgradeAfterCrash kills a cluster of the earlier release that has write logs, records of
// changes, backups in pieces, a saved state, an alert and an attached snapshot. This version must
// continue with each of them, and then rebuild the cluster from what that release has saved.
func testUpgradeAfterCrash(t *testing.T, earlier string) {
	withMountNamespace(t, func(t *testing.T) {
		c := newClusterWithConfig(t, local.Config{Executable: earlier, Patience: 3})
		c.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		c.mustSucceed(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
		c.mustSucceed(os.WriteFile("/mnt/password", []byte("secret\n"), 0o600))
		c.mustSucceed(c.Start(t.Context(), 3))
		c.mustRun(nil, "repository", "add", "nas", "/mnt/nas", "--password-file", "/mnt/password")
		expectSignedAlert := c.addWebhookAlert()

		v := c.createBackedUpVolume()
		v.writeRandom(0, 4*pieceSize)
		v.runUntilAccepted("snapshot", "create", v.id, "attached")
		inSnapshot := bytes.Clone(v.image)
		var attachment cairnv1.Attachment
		c.mustRun(&attachment, "snapshot", "attach", v.id, "attached", "--host", "web2")
		v.backUp()
		v.writeRandom(pieceSize, unloggedSize)
		v.backUp()
		inBackup := bytes.Clone(v.image)
		var planned cairnv1.PlanStateBackupsResponse
		c.mustRun(&planned, "cluster", "backup-schedule", "1w", "--to", "nas")
		c.mustSucceed(os.WriteFile("/mnt/passphrase", []byte(planned.GetPassphrase()), 0o600))
		// The snapshot empties the logs, so only the record of changes knows about the third piece.
		v.writeRandom(2*pieceSize, unloggedSize)
		v.runUntilAccepted("snapshot", "create", v.id, "checkpoint")
		v.crashWithLoggedWrite(3 * pieceSize)
		c.mustSucceed(os.CopyFS("/mnt/copy", os.DirFS("/mnt/nas")))

		for _, s := range c.Servers() {
			s.Use(binary)
		}
		c.UseExecutable(binary)
		v.startAll()
		v.host.expectVolume(v.image)
		if !bytes.Equal(v.host.readVolume(attachment.GetUrls()[0]), inSnapshot) {
			t.Error("the attached snapshot has the wrong contents")
		}
		expectSignedAlert()
		c.awaitOutput("status", "state was last saved")
		if versions := v.backUp(); versions[0] != 1 || versions[3] <= 2 {
			t.Errorf("the pieces have the versions %v, but only the last two have changed since version 2", versions)
		}
		c.mustRun(nil, "backup", "restore", "nas", "volume/db", "--as", "restored")
		v.expectExport("restored", v.image)
		v.runUntilAccepted("volume", "scrub", "db")
		v.expectEqualImages()
		c.awaitSameState()

		c.rebuildFromCopy()
		v.awaitVolume("the end of the restore", func(volume *cairnv1.Share) error {
			if volume.GetStatus() != "available" || volume.GetTask().GetState() == "running" {
				return fmt.Errorf("volume: %v", volume)
			}
			return nil
		})
		v.expectExport("db", inBackup)
		expectSignedAlert()
	})
}

// addWebhookAlert returns a function that expects a test message with the alert's first signing secret.
func (c *cluster) addWebhookAlert() (expectSigned func()) {
	verifier := make(chan *standardwebhooks.Webhook, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := <-verifier
		verifier <- v
		if body, err := io.ReadAll(r.Body); err != nil || v.Verify(body, r.Header) != nil || r.URL.Path != "/token" {
			http.Error(w, "wrong signature or path", http.StatusForbidden)
		}
	}))
	c.t.Cleanup(receiver.Close)
	var added cairnv1.AddAlertResponse
	c.mustRun(&added, "alert", "add", "pager", "--webhook", receiver.URL+"/token", "--no-test")
	v, err := standardwebhooks.NewWebhook(added.GetSigningSecret())
	c.mustSucceed(err)
	verifier <- v
	return func() { c.mustRun(nil, "alert", "test", "pager") }
}

// rebuildFromCopy loses all machines, and rebuilds the cluster from the repository /mnt/copy.
func (c *cluster) rebuildFromCopy() {
	for _, s := range c.Servers() {
		c.mustSucceed(errors.Join(s.Kill(), os.RemoveAll(s.DataDir()), os.RemoveAll(s.PoolDir())))
	}
	o := c.runLocalCommand("", "cluster", "rebuild", "/mnt/copy", "--config", c.Servers()[0].File, "--yes", "--password-file", "/mnt/password", "--passphrase-file", "/mnt/passphrase")
	if o.code != 0 {
		c.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	c.startAndRejoin()
}

// backedUpVolume is a synchronous volume of four pieces, with the contents that it must have.
type backedUpVolume struct {
	*syncVolume
	host  *volumeHost
	image []byte
}

func (c *cluster) createBackedUpVolume() *backedUpVolume {
	c.createVolumeType("strict", "replication_type=sync", "min_copies=3") // All get every write.
	var volume cairnv1.Share
	c.mustRun(&volume, "volume", "create", "db", "--size", "16MiB", "--type", "strict", "--replicas", "3")
	return &backedUpVolume{&syncVolume{cluster: c, name: "db", id: volume.GetId(), replicas: 3}, newVolumeHost(c), make([]byte, 4*pieceSize)}
}

func (v *backedUpVolume) writeRandom(offset, length int64) {
	v.t.Helper()
	v.awaitInSync()
	connection, data := v.dial(), v.image[offset:][:length]
	defer connection.Close()
	_, _ = rand.Read(data) // rand.Read never fails.
	v.mustSucceed(errors.Join(connection.Write(data, offset), connection.Flush()))
}

// backUp creates a backup, and returns for each piece the number of the backup that last stored it.
func (v *backedUpVolume) backUp() []int64 {
	v.t.Helper()
	v.awaitInSync()
	var backup cairnv1.Backup
	v.mustRun(&backup, "backup", "create", v.id, "--to", "nas")
	text, err := exec.CommandContext(v.t.Context(), "restic", "--repo", "/mnt/nas", "--password-file", "/mnt/password", "--no-cache", "--no-lock",
		"dump", backup.GetId(), "/manifest.json").Output()
	var manifest struct{ Versions []int64 }
	if err := errors.Join(err, json.Unmarshal(text, &manifest)); err != nil || len(manifest.Versions) != 4 {
		v.t.Fatalf("want a backup of four pieces, got %s, %v", text, err)
	}
	return manifest.Versions
}

// crashWithLoggedWrite kills all servers while only their write logs have a flushed write. It tries
// again if a checkpoint comes first.
func (v *backedUpVolume) crashWithLoggedWrite(offset int64) {
	v.t.Helper()
	replicas := v.awaitInSync().GetReplicas()
	v.waitUntil(2*syncTimeout, "a crash before the next checkpoint", func(context.Context) (bool, error) {
		v.writeRandom(offset, 4096)
		for _, s := range v.Servers() {
			v.mustSucceed(s.Kill())
		}
		isInFile := slices.ContainsFunc(replicas, func(r *cairnv1.Replica) bool {
			data, err := os.ReadFile(filepath.Join(v.replicaDir(r), "data/disk"))
			v.mustSucceed(err)
			return bytes.Equal(data, v.image)
		})
		if isInFile {
			v.startAll()
		}
		return !isInFile, nil
	})
}

// startAll starts all servers, and waits until the volume is served.
func (v *backedUpVolume) startAll() {
	v.t.Helper()
	for _, s := range v.Servers() {
		v.mustSucceed(s.Start())
	}
	v.runUntilAccepted("snapshot", "create", v.id, "started-"+rand.Text())
}

// expectEqualImages checks the files of all replicas.
func (v *backedUpVolume) expectEqualImages() {
	v.t.Helper()
	for _, r := range v.awaitInSync().GetReplicas() {
		if data, err := readLiveData(v.replicaDir(r)); !bytes.Equal(data, v.image) {
			v.t.Errorf("the replica on %s has the wrong contents (%v)", r.GetNode(), err)
		}
	}
}

func (v *backedUpVolume) expectExport(name string, want []byte) {
	v.t.Helper()
	file := filepath.Join(v.t.TempDir(), "volume.raw")
	v.expectOutput("volume export "+name+" "+file, 0, "")
	if got, err := os.ReadFile(file); !bytes.Equal(got, want) {
		v.t.Errorf("volume %s has the wrong contents (%v)", name, err)
	}
}
