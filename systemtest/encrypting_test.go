package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// slowEncryption lets a test act while an encryption runs.
const slowEncryption = "[replication]\nrate = \"4MiB\"\n"

func (c *cluster) createMirroredEncryptedType(name string, format cairn.Format) {
	c.t.Helper()
	c.mustRun(nil, "type", "create", name, "--format", string(format), "--spec", "encrypted=true", "--spec", "replication_type=sync", "--spec", "failover=auto",
		"--spec", "snapshot_support=true", "--spec", "create_share_from_snapshot_support=true", "--spec", "revert_to_snapshot_support=true")
}

func (v *syncVolume) awaitNoSnapshots(kind string) {
	v.t.Helper()
	v.waitUntil(syncTimeout, "the deletion of the snapshots", func(context.Context) (bool, error) {
		o := v.runCLI("snapshot", "list", kind+"/"+v.name, "-o", "name")
		return o.code == 0 && o.stdout == "", nil
	})
}

func (v *syncVolume) awaitEncryption(isRunning bool) *cairnv1.Share {
	v.t.Helper()
	return v.awaitVolume("the encryption", func(s *cairnv1.Share) error {
		if s.GetEncryptionKeyId() == "" || strings.HasPrefix(s.GetPlaintext()[0], "its data") != isRunning {
			return fmt.Errorf("conditions: %v", s.GetConditions())
		}
		return nil
	})
}

func TestVolumeIsEncryptedWhileInUse(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	c := newClusterWithConfig(t, local.Config{Executable: binary, ExtraConfig: slowEncryption})
	if err := c.AddRepository(t.Context()); errors.Is(err, cairn.ErrNotSupported) {
		t.Skip("needs restic: apt-get install restic")
	}
	c.mustSucceed(c.Start(t.Context(), 3))
	c.createMirroredEncryptedType("secret", cairn.FormatBlock)
	p := c.newPlantedText()
	c.mustRun(nil, "volume", "create", "control", "--size", "8MiB", "--type", cairn.LocalType)
	c.plant("control", p.control)

	// The writer's blocks are the planted text.
	p.trackSecret("a block of the writer", ", version        ")
	v := c.createSyncVolume("db", cairn.MirroredType, 3)
	v.mustFinish(func(ctx context.Context) error { return v.writer.AwaitChanges(ctx, 3000) })
	old := v.observeCopy(func() { v.runUntilAccepted("snapshot", "create", "volume/db", "old") })
	c.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository) // The next one is incremental.
	primary := v.serverOf(primaryIndex)
	api, err := c.API()
	c.mustSucceed(err)
	v.waitUntil(syncTimeout, "the retype", func(ctx context.Context) (bool, error) {
		response, err := api.Shares().RetypeShare(ctx, &cairnv1.RetypeShareRequest{Share: v.id, Type: "secret"})
		if notes := strings.Join(response.GetNotes(), "\n"); err == nil && (!strings.Contains(notes, "cannot be reverted: old") || !strings.Contains(notes, "freed blocks")) {
			t.Errorf("the retype has the notes %q", notes)
		}
		return err == nil, err
	})

	v.awaitEncryption(true)
	c.mustSucceed(primary.Kill())
	v.awaitWrites()
	v.mustFinish(v.writer.Verify)
	v.awaitEncryption(true) // It cannot end without the third replica.
	c.runCLI("snapshot", "create", "volume/db", "during").expectFailure(t, exitConflict, "is being encrypted")
	c.mustSucceed(c.Revive(t.Context(), primary))
	c.mustRun(nil, "task", "wait", "volume/db")
	if places := v.awaitInSync().GetPlaintext(); strings.HasPrefix(places[0], "its data") {
		t.Errorf("the task has ended, and plaintext remains in %q", places)
	}
	v.awaitWrites()
	v.mustFinish(v.writer.Verify)
	if shown := c.runCLI("volume", "show", "db").stdout; !strings.Contains(shown, "plaintext remains in its older snapshots") {
		t.Errorf("the volume is shown as:\n%s", shown)
	}

	// Copies of the volume and of its snapshots have the right data.
	newer := v.observeCopy(func() { v.runUntilAccepted("snapshot", "create", "volume/db", "newer") })
	c.mustRun(nil, "volume", "create", "old-clone", "--from-snapshot", "db/old", "--type", cairn.MirroredType)
	c.mustRun(nil, "volume", "create", "new-clone", "--from-snapshot", "db/newer")
	saved := v.observeCopy(func() { c.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository) })
	c.mustRun(nil, "backup", "restore", local.Repository, "volume/db", "--as", "restored")
	backup, err := api.Backups().CreateBackup(t.Context(), &cairnv1.CreateBackupRequest{Share: v.id, Repository: local.Repository, Snapshot: "old"})
	c.mustSucceed(err)
	c.mustRun(nil, "backup", "restore", local.Repository, "volume/db@"+backup.GetBackup().GetId(), "--as", "old-restored")
	for name, want := range map[string]expectedImage{"old-clone": old, "old-restored": old, "restored": saved, "new-clone": newer} {
		image, host := make([]byte, want.size), (&syncVolume{cluster: c, name: name}).dial()
		if err := errors.Join(host.Read(image, 0), host.Close(), want.check(image)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		c.mustRun(nil, "volume", "detach", name, "--host", "web1")
		c.mustRun(nil, "volume", "delete", name, "--now")
	}

	c.mustRun(nil, "snapshot", "delete", "volume/db", "old")
	c.mustRun(nil, "snapshot", "delete", "volume/db", "newer")
	v.awaitNoSnapshots("volume")
	v.awaitInSync()
	p.trackKey("volume", "db")
	p.searchServers()
}

func TestShareIsEncryptedWhileInUse(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		c.createMirroredEncryptedType("secret", cairn.FormatFiles)
		p := c.newPlantedText()
		c.mustRun(nil, "volume", "create", "control", "--size", "8MiB", "--type", cairn.LocalType)
		c.plant("control", p.control)
		s := c.createMirrored("team", "nfs")
		client, content := c.mount(s.location, "client"), bytes.Repeat([]byte(p.text), 1000)
		c.mustSucceed(client.WriteFile(c.ctx, p.text, content))

		var writer errgroup.Group
		running, stop := context.WithCancel(c.ctx)
		defer stop()
		files := 0
		writer.Go(func() error {
			for ; running.Err() == nil; files++ {
				if err := client.WriteFile(c.ctx, fmt.Sprint("file-", files%200), content); err != nil {
					return err
				}
			}
			return nil
		})
		share, err := s.state.getShare(c.ctx)
		c.mustSucceed(err)
		v := &syncVolume{cluster: c.cluster, name: "team", id: share.GetId(), replicas: 3}
		v.runUntilAccepted("share", "set", "team", "--type", "secret")
		v.awaitEncryption(false)
		stop()
		c.mustSucceed(writer.Wait())
		v.awaitNoSnapshots("share")

		// Another node mounts the file system without the old one's cache.
		v.runUntilAccepted("share", "promote", "team")
		c.expectContent(client, p.text, string(content))
		for i := range min(files, 200) {
			c.expectContent(client, fmt.Sprint("file-", i), string(content))
		}
		p.trackKey("share", "team")
		p.searchServers()
	})
}
