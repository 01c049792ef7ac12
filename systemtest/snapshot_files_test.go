package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// snapshotFiles is a cluster with the share docs and its snapshot s.
type snapshotFiles struct {
	*cluster
	snapshot string // ID
	// source has the active replica, and other forwards requests to it.
	source, other *local.Server
	// big is the content of a file that exceeds all buffers between the pool and a client.
	big []byte
}

const manyFiles = 1001

// newSnapshotFiles fills the share docs and takes the snapshot. It writes to the pool, because WebDAV
// cannot create all types of entries. dataDir is the share's root within a replica.
func newSnapshotFiles(c *cluster, dataDir string) *snapshotFiles {
	c.t.Helper()
	var docs cairnv1.Share
	c.mustRun(&docs, "share", "show", "docs")
	f := &snapshotFiles{cluster: c, source: c.Server(docs.GetReplicas()[0].GetNode()), big: make([]byte, 40<<20+1)}
	f.other = c.Servers()[slices.IndexFunc(c.Servers(), func(s *local.Server) bool { return s != f.source })]
	rand.Read(f.big)
	root := filepath.Join(f.source.PoolDir(), docs.GetReplicas()[0].GetId(), dataDir)
	c.mustSucceed(os.Mkdir(root+"/many", 0o700))
	for i := range manyFiles {
		c.mustSucceed(os.WriteFile(fmt.Sprintf("%s/many/%04d\xff", root, i), nil, 0o600))
	}
	c.mustSucceed(errors.Join(
		os.WriteFile(root+"/big", f.big, 0o600), os.WriteFile(root+"/empty", nil, 0o600), os.WriteFile(root+"/odd\xff", []byte("odd"), 0o600),
		os.Symlink("..", root+"/link"), os.Symlink(f.source.File, root+"/outside"), syscall.Mkfifo(root+"/pipe", 0o600)))
	var snap cairnv1.Snapshot
	c.mustRun(&snap, "snapshot", "create", "docs", "s")
	f.snapshot = snap.GetId()
	// Replace the file as WebDAV does, because a dir pool links it into the snapshot.
	c.mustSucceed(errors.Join(os.Remove(root+"/odd\xff"), os.WriteFile(root+"/odd\xff", []byte("newer"), 0o600)))
	return f
}

// run runs "cairn snapshot VERB docs s ARGS" against one server.
func (f *snapshotFiles) run(server *local.Server, verb string, args ...string) cliResult {
	f.t.Helper()
	return f.runCLIAt([]*local.Server{server}, append([]string{"snapshot", verb, "docs", "s"}, args...)...)
}

// startDownload requests the big file, and receives only its first part.
func (f *snapshotFiles) startDownload(ctx context.Context, server *local.Server) (cairnv1.SnapshotService_ReadSnapshotFileClient, error) {
	api, err := f.API(server)
	f.mustSucceed(err)
	stream, err := api.Snapshots().ReadSnapshotFile(ctx, &cairnv1.ReadSnapshotFileRequest{Snapshot: f.snapshot, Path: []byte("big")})
	if err == nil {
		_, err = stream.Recv()
	}
	return stream, err
}

// finishDownload receives the rest of a file. It returns io.EOF if the file is complete.
func finishDownload(stream cairnv1.SnapshotService_ReadSnapshotFileClient) (err error) {
	for err == nil {
		_, err = stream.Recv()
	}
	return err
}

func TestSnapshotFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	f := newSnapshotFiles(c, "data")
	f.testContents()
	f.testBadPaths()
	f.testPermissions()
	f.testConsoleDownload()
	f.testDownloadLimit()
	f.testDeletionEndsDownloads()
}

func TestSnapshotFilesOnBtrfs(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newClusterWithConfig(t, local.Config{Executable: binary, PoolDriver: "btrfs"})
		for range 2 {
			s, err := c.Prepare()
			c.mustSucceed(err)
			mountBtrfsOfSize(t, s.PoolDir(), 12<<30)
		}
		c.mustSucceed(c.Start(t.Context(), 2))
		c.mustRun(nil, "share", "create", "docs", "--size", "256MiB")
		f := newSnapshotFiles(c, "data/files")
		f.testContents()
		f.testBadPaths()
		f.testDeletionEndsDownloads()
	})
}

// TestSnapshotFilesWithNodeDown kills the active replica's node during a download. The next download
// uses the standby, although the share does not fail over.
func TestSnapshotFilesWithNodeDown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "1GiB", 2)
	f := newSnapshotFiles(c, "data")
	docs.writeFile("later", "text")
	docs.awaitNoReplicationLag()
	c.awaitSameState()
	stream, err := f.startDownload(t.Context(), f.other)
	c.mustSucceed(err)
	response := f.logInToConsole().get(f.downloadPath("big"), "same-origin")

	c.mustSucceed(f.source.Kill())
	if err := finishDownload(stream); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "does not respond") {
		t.Errorf("download from a killed node: %v", err)
	}
	f.expectInterrupted(response)
	c.waitUntil(time.Minute, "a download from the standby", func(context.Context) (bool, error) {
		o := f.run(f.other, "download", "odd\xff", "-")
		return o.stdout == "odd", errorIfFailed(o)
	})
}

func errorIfFailed(o cliResult) error {
	if o.code != 0 {
		return errors.New(o.stderr)
	}
	return nil
}

func (f *snapshotFiles) testContents() {
	var many strings.Builder
	for i := range manyFiles {
		fmt.Fprintf(&many, "$'%04d\\xff'\n", i)
	}
	for _, server := range []*local.Server{f.source, f.other} {
		for path, want := range map[string]string{"/": "big\nempty\nlink\nmany\n$'odd\\xff'\noutside\npipe\n", "./many/": many.String()} {
			if o := f.run(server, "files", path, "-o", "name"); o.stdout != want {
				f.t.Errorf("%s: %.200s%s", o.command, o.stdout, o.stderr)
			}
		}
		for path, want := range map[string][]byte{"big": f.big, "empty": nil, "odd\xff": []byte("odd")} {
			file := filepath.Join(f.t.TempDir(), "copy")
			o := f.run(server, "download", path, file)
			if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want) {
				f.t.Errorf("%q: got %d bytes, %v: %s", o.command, len(got), err, o.stderr)
			}
			f.run(server, "download", path, file).expectFailure(f.t, exitConflict, "exists")
		}
	}
}

func (f *snapshotFiles) testBadPaths() {
	dir := f.t.TempDir()
	for _, test := range []struct {
		verb, path string
		code       int
		want       string
	}{
		{"download", "missing\xff", exitNotFound, `"missing\xff": not found`},
		{"download", "many/../big", exitUsage, "must not contain"},
		{"download", "link/s/big", exitUsage, "not followed"},
		{"download", "outside", exitUsage, "is a symlink"},
		{"download", "pipe", exitUsage, "is a fifo"},
		{"download", "many", exitUsage, "is a directory"},
		{"download", "/", exitUsage, "root directory"},
		{"download", strings.Repeat("x", 256), exitUsage, "too long"},
		{"download", strings.Repeat("x/", 2049), exitUsage, "at most 4096"},
		{"files", "..", exitUsage, "must not contain"},
		{"files", "link", exitUsage, "not followed"},
		{"files", "pipe", exitUsage, "not a directory"},
		{"files", "missing", exitNotFound, "not found"},
	} {
		args := []string{test.path}
		if test.verb == "download" {
			args = append(args, filepath.Join(dir, "copy"))
		}
		f.run(f.other, test.verb, args...).expectFailure(f.t, test.code, test.want)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		f.t.Errorf("failed downloads left %v, %v", left, err)
	}
}

func (f *snapshotFiles) testPermissions() {
	f.mustRun(nil, "volume", "create", "db", "--size", "4MiB")
	f.mustRun(nil, "snapshot", "create", "volume/db", "s")
	if o := f.runCLI("snapshot", "files", "volume/db", "s"); o.code == 0 || !strings.Contains(o.stderr, "belongs to a volume") {
		f.t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	var docs cairnv1.Share
	f.mustRun(&docs, "share", "show", "docs")
	for _, test := range []struct {
		user, role, project, grant string
		code                       int
	}{
		{"reader", "reader", "default", "", 1},
		{"stranger", "member", "web", "", exitNotFound},
		{"guest", "member", "web", "reader", exitNotFound},
		{"owner", "member", "default", "", 0},
	} {
		config := filepath.Join(f.t.TempDir(), "user.toml")
		f.mustSucceed(errorIfFailed(f.runCLI("user", "create", test.user, "--role", test.role, "--project", test.project, "--out", config)))
		if test.grant != "" {
			f.mustSucceed(errorIfFailed(f.runCLI("user", "grant", test.user, "default", test.grant)))
		}
		f.awaitSameState()
		for _, args := range [][]string{{"files", docs.GetId(), f.snapshot}, {"download", docs.GetId(), "s", "odd\xff", "-"}} {
			if o := runCLIAs(f.t.Context(), config, append([]string{"snapshot"}, args...)...); o.code != test.code {
				f.t.Errorf("%q as %s: exit %d, want %d: %s", o.command, test.user, o.code, test.code, o.stderr)
			}
		}
	}
	f.awaitAuditEntry(`user=owner .*via=grpc call=ReadSnapshotFile .*path="?odd\\+xff"? .*outcome=ok`)
	f.awaitAuditEntry(`user=stranger .*call=ReadSnapshotFile .*outcome=NotFound`)
	f.awaitAuditEntry(`user=reader .*call=ReadSnapshotFile .*outcome=PermissionDenied`)
}

// awaitAuditEntry waits until a server has logged an entry that matches the regular expression.
func (f *snapshotFiles) awaitAuditEntry(pattern string) {
	f.t.Helper()
	entry := regexp.MustCompile("msg=audit .*" + pattern)
	f.waitUntil(10*time.Second, "the audit entry "+pattern, func(context.Context) (bool, error) {
		for _, server := range f.Servers() {
			if log, err := os.ReadFile(server.Log); err != nil || entry.Match(log) {
				return err == nil, err
			}
		}
		return false, nil
	})
}

func (f *snapshotFiles) testDownloadLimit() {
	const limit = 16
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()
	for range limit {
		_, err := f.startDownload(ctx, f.source)
		f.mustSucceed(err)
	}
	if _, err := f.startDownload(ctx, f.source); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "16 downloads") {
		f.t.Errorf("download beyond the limit: %v", err)
	}
	cancel()
	f.awaitNoOpenSnapshotFiles()
	f.mustSucceed(errorIfFailed(f.run(f.source, "download", "empty", "-")))
}

// awaitNoOpenSnapshotFiles waits until the source has closed the snapshot. An open file would keep
// ZFS and LVM from deleting it.
func (f *snapshotFiles) awaitNoOpenSnapshotFiles() {
	f.t.Helper()
	f.waitUntil(20*time.Second, "the snapshot to be closed", func(context.Context) (bool, error) {
		descriptors, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", f.source.Pid()))
		for _, descriptor := range descriptors {
			// Readlink fails if the descriptor was closed meanwhile.
			if path, _ := os.Readlink(descriptor); strings.Contains(path, f.snapshot) || strings.HasSuffix(strings.TrimSuffix(path, " (deleted)"), "/big") {
				return false, fmt.Errorf("%s is open", path)
			}
		}
		return len(descriptors) > 0, err
	})
}

// testDeletionEndsDownloads deletes the snapshot while clients are not reading their downloads.
func (f *snapshotFiles) testDeletionEndsDownloads() {
	var streams []cairnv1.SnapshotService_ReadSnapshotFileClient
	for _, server := range f.Servers() {
		stream, err := f.startDownload(f.t.Context(), server)
		f.mustSucceed(err)
		streams = append(streams, stream)
	}
	response := f.logInToConsole().get(f.downloadPath("big"), "same-origin")
	f.mustSucceed(errorIfFailed(f.runCLI("snapshot", "delete", "docs", "s", "--yes")))
	f.awaitNoOpenSnapshotFiles()
	for _, stream := range streams {
		if err := finishDownload(stream); errors.Is(err, io.EOF) || !strings.Contains(err.Error(), "is being deleted") {
			f.t.Errorf("download from a deleted snapshot: %v", err)
		}
	}
	f.expectInterrupted(response)
}
