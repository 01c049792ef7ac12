package systemtest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestIncompleteBackup follows "Files that cannot be saved" in docs/operations/backup.md.
func TestIncompleteBackup(t *testing.T) {
	t.Parallel()
	withStorageServer(t, "restic", func(t *testing.T, n *networkCluster) {
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		n.mustSucceed(errors.Join(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository")), os.WriteFile("/mnt/password", []byte("secret\n"), 0o600)))
		n.mustSucceed(n.Start(t.Context(), 1))
		n.putFile(n.createShare("docs", "100MiB"), "file", []byte("good"))
		server, dir := n.Servers()[0], ""
		n.mustSucceed(filepath.WalkDir(server.PoolFiles(), func(path string, _ fs.DirEntry, err error) error {
			if filepath.Base(path) == "file" {
				dir = filepath.Dir(path)
			}
			return err
		}))
		share, err := os.OpenRoot(dir)
		n.mustSucceed(err)
		defer share.Close()
		const folder = "merger-plans"
		n.mustSucceed(share.MkdirAll(folder+strings.Repeat("/"+strings.Repeat("d", 200), 22), 0o700))

		n.runCairnLines("repository add nas /mnt/nas --password-file /mnt/password\nbackup schedule docs 1w --keep 1 --to nas")
		n.awaitOutput("status", "degraded.*is incomplete: \""+folder)
		n.expectOutput("backup create docs --to nas", 1, folder+".*is incomplete")
		n.expectOutput("backup list nas", 0, "incomplete.*incomplete")
		n.expectOutput("repository verify nas --read-data", 0, "verified")
		secrets := &secretTracker{cluster: n.cluster, byOrigin: map[string]string{"a folder's name": folder}}
		secrets.createAndScanBundle(n.runCLI, "--server", server.File)

		n.expectOutput("backup restore nas docs --as docs2", 0, "")
		n.expectRestoredFile("good")
		n.mustSucceed(share.RemoveAll(folder))
		n.expectOutput("backup create docs --to nas", 0, "")
	})
}
