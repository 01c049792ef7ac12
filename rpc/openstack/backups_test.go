package openstack_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func hasRestic() bool {
	_, err := exec.LookPath("restic")
	return err == nil
}

// startBackupCloud starts a node with the repository "open", which members can use.
// Its key is cheap to derive.
func startBackupCloud(t *testing.T) *cloud {
	t.Helper()
	if !hasRestic() {
		t.Skip("needs restic: apt-get install restic")
	}
	dir, passwordFile := t.TempDir(), filepath.Join(t.TempDir(), "password")
	if err := errors.Join(os.CopyFS(dir, os.DirFS("../../backup/testdata/repository")), os.WriteFile(passwordFile, []byte("secret\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	keys := fmt.Sprintf("repository = %q\npassword_file = %q", dir, passwordFile)
	c := startCloud(t, "[backup.open]", keys, "members = true")
	c.restic = []string{"--repo", dir, "--password-file", passwordFile, "--no-cache"}
	return c
}

// lockRepository runs a backup until unlock is called.
func (c *cloud) lockRepository() (unlock func()) {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), "restic", append(c.restic, "backup", "--stdin")...)
	stdin, err := cmd.StdinPipe()
	c.must(err)
	c.must(cmd.Start())
	// The write exceeds the pipe's buffer, so it returns only when restic has the lock and reads.
	_, err = stdin.Write(make([]byte, 2<<20))
	c.must(err)
	return func() { c.must(errors.Join(stdin.Close(), cmd.Wait())) }
}

func (c *cloud) countBackups(project string) int {
	c.t.Helper()
	response, err := c.api.Backups().ListBackups(c.t.Context(), &pb.ListBackupsRequest{Repository: "open", Project: project})
	c.must(err)
	return len(response.GetBackups())
}

func (c *cloud) countRunningTasks() int {
	c.t.Helper()
	response, err := c.api.Tasks().ListTasks(c.t.Context(), &pb.ListTasksRequest{Project: "ann", Running: true})
	c.must(err)
	return len(response.GetTasks())
}

// createSmallVolume creates a volume that restic reads quickly.
func (s *session) createSmallVolume(project string) string {
	s.t.Helper()
	created, err := s.api.Shares().CreateShare(s.t.Context(), &pb.CreateShareRequest{Project: project, Name: "small", Size: 4 << 20, Format: string(cairn.FormatBlock)})
	s.must(err)
	s.awaitField("/volume/v3/volumes/"+created.GetShare().GetId(), "volume.status", "available")
	return created.GetShare().GetId()
}

// openVolumeFile opens the file in the pool that has a volume's data.
func (c *cloud) openVolumeFile(id string) (file *os.File) {
	c.t.Helper()
	volume, err := c.api.Shares().GetShare(c.t.Context(), &pb.GetShareRequest{Share: id})
	c.must(err)
	c.must(filepath.WalkDir(c.server.PoolDir(), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "disk" || strings.Contains(path, "snap") || !strings.Contains(path, volume.GetShare().GetReplicas()[0].GetId()) {
			return nil
		}
		file, err = os.OpenFile(path, os.O_RDWR, 0)
		return err
	}))
	c.t.Cleanup(func() { c.must(file.Close()) })
	return file
}

func (s *session) createBackup(fields string, args ...any) string {
	s.t.Helper()
	id := s.expect(202, "POST /volume/v3/backups", `{"backup": {`+fmt.Sprintf(fields, args...)+`}}`).get("backup.id")
	s.awaitField("/volume/v3/backups/"+id, "backup.status", "available")
	return id
}

func TestBackupRestoresData(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann := c.member("ann")
	checkData := func(volume, want string) {
		t.Helper()
		ann.awaitField("/volume/v3/volumes/"+volume, "volume.status", "available")
		got := make([]byte, len(want))
		if _, err := c.openVolumeFile(volume).ReadAt(got, 0); err != nil || string(got) != want {
			t.Fatalf("volume %s: got %q, %v, want %q", volume, got, err, want)
		}
	}
	volume := ann.createSmallVolume("ann")
	empty := ann.createBackup(`"volume_id": %q`, volume)
	_, err := c.openVolumeFile(volume).WriteString("data")
	c.must(err)
	snapshot := ann.expect(202, "POST /volume/v3/snapshots", fmt.Sprintf(`{"snapshot": {"volume_id": %q}}`, volume)).get("snapshot.id")
	ann.awaitField("/volume/v3/snapshots/"+snapshot, "snapshot.status", "available")

	ann.expect(202, "POST /volume/v3/backups/"+empty+"/restore", fmt.Sprintf(`{"restore": {"volume_id": %q}}`, volume))
	checkData(volume, "\x00\x00\x00\x00")

	full := ann.createBackup(`"volume_id": %q, "snapshot_id": %q`, volume, snapshot)
	ann.expect(202, "DELETE /volume/v3/volumes/"+volume+"?cascade=true", "")
	ann.awaitGone("/volume/v3/volumes/" + volume)
	checkData(ann.expect(202, "POST /volume/v3/volumes", fmt.Sprintf(`{"volume": {"backup_id": %q}}`, full)).get("volume.id"), "data")

	ann.expect(202, "DELETE /volume/v3/backups/"+empty, "")
	left, err := c.api.Backups().ListBackups(t.Context(), &pb.ListBackupsRequest{Repository: "open", Project: "ann"})
	if err != nil || len(left.GetBackups()) != 1 {
		t.Fatalf("repository: got %v, %v, want one backup", left, err)
	}
	_, err = c.api.Backups().DeleteBackup(t.Context(), &pb.DeleteBackupRequest{Repository: "open", Id: left.GetBackups()[0].GetId()})
	c.must(err)
	ann.awaitField("/volume/v3/backups/"+full, "backup.status", "error")
}

func TestBackupRecordOfAnotherProjectGrantsNothing(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann, bob := c.member("ann"), c.member("bob")
	id := ann.createBackup(`"volume_id": %q`, ann.createSmallVolume("ann"))
	bob.expect(404, "GET /volume/v3/backups/"+id, "")

	documents := c.api.Annotations()
	original, err := documents.GetDocument(t.Context(), &pb.GetDocumentRequest{Kind: "cinder.backup", Id: id})
	c.must(err)
	copied, err := documents.PutDocument(t.Context(), &pb.PutDocumentRequest{Document: &pb.Document{Kind: "cinder.backup", Project: "bob", Data: original.GetDocument().GetData()}})
	c.must(err)
	path := "/volume/v3/backups/" + copied.GetDocument().GetId()
	for _, caller := range []*session{bob, c.admin} {
		caller.awaitField(path, "backup.status", "error")
		caller.expect(400, "POST "+path+"/restore", `{"restore": {}}`)
	}
	c.admin.expect(202, "DELETE "+path, "")
	ann.awaitField("/volume/v3/backups/"+id, "backup.status", "available")
}

func TestBackupDeletionWaitsForLock(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann := c.member("ann")
	volume := ann.createSmallVolume("ann")
	// The administrator's record is in another project than its data.
	paths := map[*session]string{}
	for _, s := range []*session{ann, c.admin} {
		paths[s] = "/volume/v3/backups/" + s.createBackup(`"volume_id": %q`, volume)
	}
	unlock := c.lockRepository()
	for s, path := range paths {
		s.expect(202, "DELETE "+path, "")
		s.awaitField(path, "backup.status", "deleting")
		s.expect(400, "POST "+path+"/restore", `{"restore": {}}`)
	}
	if n := c.countBackups("ann"); n != 2 {
		t.Fatalf("the locked repository has %d backups, want 2", n)
	}
	c.restart()
	if n := c.countRunningTasks(); n != 2 {
		t.Errorf("got %d running tasks, want 2", n)
	}
	unlock()
	// No request drives the deletions: only Cairn's API is polled.
	c.await("the deletions", func() bool { return c.countRunningTasks() == 0 })
	if data, records := c.countBackups("ann"), c.countDocuments("cinder.backup")+c.countDocuments("cinder.backup-grant"); data != 0 || records != 0 {
		t.Errorf("%d backups and %d documents are left", data, records)
	}
}

func TestStoredDeletionHasOnlyItsProjectsRights(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann := c.member("ann")
	id := ann.createBackup(`"volume_id": %q`, ann.createSmallVolume("ann"))
	data, err := c.api.Backups().ListBackups(t.Context(), &pb.ListBackupsRequest{Repository: "open", Project: "ann"})
	c.must(err)
	convert := func(project string) {
		c.putDocument(&pb.Document{Kind: "cinder.backup-deletion", Project: project, Key: id + " " + data.GetBackups()[0].GetTask(), Data: "{}"})
		c.restart()
		c.await("the deletion", func() bool { return c.countDocuments("cinder.backup-deletion") == 0 && c.countRunningTasks() == 0 })
	}
	convert("bob")
	if got := ann.expect(200, "GET /volume/v3/backups/"+id, "").get("backup.status"); got != "available" {
		t.Errorf("status = %s, want available", got)
	}
	convert("ann")
	ann.expect(404, "GET /volume/v3/backups/"+id, "")
	if n := c.countBackups("ann"); n != 0 {
		t.Errorf("%d backups are left", n)
	}
}

func TestRepositoryFaultsAreReported(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann, repository := c.member("ann"), c.restic[1]
	id := ann.createBackup(`"volume_id": %q`, ann.createSmallVolume("ann"))
	c.must(os.RemoveAll(filepath.Join(repository, "index")))
	volume := ann.expect(202, "POST /volume/v3/backups/"+id+"/restore", `{"restore": {}}`).get("restore.volume_id")
	ann.awaitGone("/volume/v3/volumes/" + volume)
	ann.awaitField("/volume/v3/messages", "messages.0.resource_uuid", volume)
	ann.awaitField("/share/v2/messages", "messages.#", "0")
	c.member("bob").awaitField("/volume/v3/messages", "messages.#", "0")
	ann.expect(204, "DELETE /volume/v3/messages/"+ann.expect(200, "GET /volume/v3/messages", "").get("messages.0.id"), "")
	ann.awaitField("/volume/v3/messages", "messages.#", "0")

	c.must(os.RemoveAll(repository))
	ann.expect(503, "GET /volume/v3/backups/detail", "")
	ann.expect(503, "DELETE /volume/v3/backups/"+id, "")
}

func TestBackupsNeedOpenRepository(t *testing.T) {
	t.Parallel()
	ann := startCloud(t).member("ann")
	ann.expect(503, "POST /volume/v3/backups", fmt.Sprintf(`{"backup": {"volume_id": %q}}`, ann.createVolume("db")))
	if got := ann.expect(200, "GET /volume/v3/backups", "").get("backups.#"); got != "0" {
		t.Errorf("got %s backups, want none", got)
	}
}
