package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestVolumeWithoutItsKeyIsNotServed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Servers()[0]
	c.createEncryptedType("secret", cairn.FormatBlock)
	var created cairnv1.Share
	c.mustRun(&created, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	v, image := &syncVolume{cluster: c, name: "db", id: created.GetId(), replicas: 1}, c.plant("db", "text")

	keys := filepath.Join(server.DataDir(), "identity", "wrapping.json")
	c.mustSucceed(errors.Join(server.Kill(), os.Rename(keys, keys+".lost"), server.Start()))
	v.awaitVolume("the condition of the key", func(volume *cairnv1.Share) error {
		isOfKey := func(c *cairnv1.Condition) bool { return c.GetReason() == string(cairn.ReasonKeyUnavailable) }
		if !slices.ContainsFunc(volume.GetConditions(), isOfKey) || volume.GetHealth() != string(cairn.HealthUnavailable) {
			return fmt.Errorf("conditions: %v", volume.GetConditions())
		}
		return nil
	})
	if o := c.runCLI("volume", "export", "db", filepath.Join(t.TempDir(), "db.raw"), "--timeout", "3s"); o.code == 0 {
		t.Error("the volume is exported without its key")
	}

	c.mustSucceed(errors.Join(server.Kill(), os.Rename(keys+".lost", keys), server.Start()))
	v.awaitInSync()
	c.expectImage("db", image)
}

// TestEncryptedReplicasOutliveTheirCluster uses a state that has the key of one volume, and lacks
// that of the other.
func TestEncryptedReplicasOutliveTheirCluster(t *testing.T) {
	t.Parallel()
	c, dir := startCluster(t, 1), t.TempDir()
	server, passphrase, state := c.Servers()[0], filepath.Join(dir, "passphrase"), filepath.Join(dir, "state")
	runLocal := func(args ...string) cliResult { return c.runLocalCommand("", append(args, "--config", server.File)...) }
	mustRunLocal := func(args ...string) {
		t.Helper()
		if o := runLocal(args...); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	expectDecrypted := func(name string, want []byte, more ...string) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "image")
		mustRunLocal(append([]string{"pool", "decrypt", "default/" + name, file}, more...)...)
		if got, err := os.ReadFile(file); !bytes.Equal(got, want) {
			t.Errorf("the image of %s has %.20q: %v", name, got, err)
		}
	}
	c.createEncryptedType("secret", cairn.FormatBlock)
	var early, late cairnv1.Share
	c.mustRun(&early, "volume", "create", "early", "--size", "8MiB", "--type", "secret")
	c.mustRun(nil, "volume", "delete", "early", "--yes") // A restore makes orphans of the recycle bin.
	c.mustSucceed(os.WriteFile(passphrase, []byte("correct horse battery"), 0o600))
	mustRunLocal("cluster", "backup", "--out", state, "--force", "--passphrase-file", passphrase)
	c.mustRun(nil, "volume", "restore", "early")
	c.mustRun(&late, "volume", "create", "late", "--size", "8MiB", "--type", "secret")
	earlyImage, lateImage := c.plant("early", "early"), c.plant("late", "late")

	unused := filepath.Join(dir, "unused")
	runLocal("pool", "decrypt", "default/late", unused).expectFailure(t, exitConflict, "stop it first")
	c.mustSucceed(server.Kill())
	expectDecrypted("late", lateImage)
	runLocal("pool", "decrypt", "default/late", passphrase).expectFailure(t, exitConflict, "not overwritten")
	runLocal("pool", "decrypt", "default/none", unused).expectFailure(t, exitNotFound, "in no pool")

	c.mustSucceed(os.RemoveAll(server.DataDir()))
	fromState := []string{"--saved-state", state, "--passphrase-file", passphrase}
	expectDecrypted("early", earlyImage, fromState...)
	runLocal(append([]string{"pool", "decrypt", "default/late", unused}, fromState...)...).expectFailure(t, exitNotFound, late.GetEncryptionKeyId())
	if _, err := os.Stat(unused); err == nil {
		t.Error("a failed command has left a file")
	}

	mustRunLocal("cluster", "restore", state, "--yes", "--passphrase-file", passphrase)
	c.mustSucceed(errors.Join(server.Start(), c.AwaitUp(t.Context(), server)))
	c.waitUntil(syncTimeout, "an orphan without its key", func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("pool", "objects", server.Name+"/data").stdout, "a key that this cluster lacks"), nil
	})
	manage := func(volume *cairnv1.Share, typeName string) []string {
		return []string{"volume", "manage", volume.GetName(), "--pool", server.Name + "/data", "--object", volume.GetReplicas()[0].GetId(), "--type", typeName}
	}
	c.runCLI(manage(&late, "volume")...).expectFailure(t, exitPrecondition, "which this cluster lacks")
	c.runCLI(manage(&late, "secret")...).expectFailure(t, exitPrecondition, "which this cluster lacks")
	c.runCLI(manage(&early, "volume")...).expectFailure(t, exitPrecondition, "encrypted=true")
	c.mustRun(nil, manage(&early, "secret")...)
	c.expectImage("early", earlyImage)
}
