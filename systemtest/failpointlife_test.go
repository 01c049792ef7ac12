package systemtest

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// workloadScenario exercises a running cluster: restarts, shares, files, snapshots and the adoption
// of unmanaged directories. With more than one server it also covers replicas, promotions and
// failovers.
type workloadScenario struct {
	*cluster
	points    *failpointSet
	docs      share
	runNumber int // number of times that runWorkload has been called
	// The acknowledged state: the content of each file in the share l.docs, and whether each share
	// exists.
	files  map[string]string
	exists map[string]bool
}

func newWorkloadScenario(t *testing.T, p *failpointSet, servers int) *workloadScenario {
	t.Helper()
	c := newClusterWithConfig(t, local.Config{Executable: failpointBinary})
	if servers == 1 {
		c.mustSucceed(c.AddRepository(t.Context()))
	}
	c.mustSucceed(c.Start(t.Context(), servers))
	l := &workloadScenario{cluster: c, points: p, files: map[string]string{}, exists: map[string]bool{"docs": true}}
	l.docs = l.createShare("docs", "1GiB")
	if servers > 1 {
		l.mustRun(nil, "type", "create", "copies", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "snapshot_support=true",
			"--spec", "revert_to_snapshot_support=true", "--spec", "cairn:replication_interval=300ms")
	}
	return l
}

func (l *workloadScenario) runWorkload(ctx context.Context) error {
	l.runNumber++
	parts := []func(context.Context) error{l.restartServers, l.exerciseFiles, l.exerciseShares, l.exerciseVolumes, l.exerciseImages, l.exerciseDirectoryAdoption}
	if len(l.Servers()) > 1 {
		parts = append(parts, l.exerciseReplication)
	} else {
		parts = append(parts, l.exerciseBackups)
	}
	for _, part := range parts {
		if err := part(ctx); err != nil {
			return err
		}
	}
	return nil
}

// uniqueName returns a name with the given prefix that is unique to the current run.
func (l *workloadScenario) uniqueName(prefix string) string {
	return fmt.Sprintf("%s-%d", prefix, l.runNumber)
}

// runCommand runs a CLI command. If response is not nil, it decodes the JSON output into it.
func (l *workloadScenario) runCommand(ctx context.Context, response proto.Message, args ...string) error {
	if response != nil {
		args = append(args, "-o", "json")
	}
	stdout, err := l.RunAt(ctx, nil, args...)
	if err != nil || response == nil {
		return err
	}
	return (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(stdout, response)
}

// runCommands runs CLI commands in order and stops at the first error.
func (l *workloadScenario) runCommands(ctx context.Context, commands ...string) error {
	for _, command := range commands {
		if err := l.runCommand(ctx, nil, strings.Fields(command)...); err != nil {
			return err
		}
	}
	return nil
}

// createShareWithLocalAccess creates a share and grants write access to all clients on 127.0.0.0/8.
func (l *workloadScenario) createShareWithLocalAccess(ctx context.Context, name string, args ...string) (*cairnv1.Share, error) {
	delete(l.exists, name) // The name may have been deleted before, and the outcome is not yet known.
	var created cairnv1.Share
	if err := l.runCommand(ctx, &created, append([]string{"share", "create", name, "--size", "16MiB"}, args...)...); err != nil {
		return nil, err
	}
	l.exists[name] = true
	return &created, l.runCommands(ctx, "access allow "+name+" ip 127.0.0.0/8 rw")
}

// deleteShare deletes a share or volume. Volume names have a prefix, as in volume/disk-1.
func (l *workloadScenario) deleteShare(ctx context.Context, name string) error {
	delete(l.exists, name) // The outcome is unknown until the deletion is acknowledged.
	kind := "share"
	if strings.HasPrefix(name, "volume/") {
		kind = "volume"
	}
	err := l.runCommand(ctx, nil, kind, "delete", name, "--yes")
	if err == nil {
		l.exists[name] = false
	}
	return err
}

// restartServers stops every server gracefully and starts it again. Each run starts a different
// server first.
func (l *workloadScenario) restartServers(ctx context.Context) error {
	// A kill of another server must not end the wait. A server that is still shutting down would
	// count as running, and would never be restarted.
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	for _, s := range l.Servers() {
		if err := errors.Join(s.Stop(stopping), ctx.Err()); err != nil {
			return err
		}
	}
	for i := range l.Servers() {
		if err := l.Servers()[(l.runNumber+i)%len(l.Servers())].Start(); err != nil {
			return err
		}
	}
	for _, s := range l.Servers() {
		if err := l.AwaitUp(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// exerciseFiles runs the WebDAV methods that modify files. It also writes a file to the share
// l.docs, which must survive when a failpoint kills the server.
func (l *workloadScenario) exerciseFiles(ctx context.Context) error {
	name := l.uniqueName("file")
	content := strings.Repeat(name+" ", 500)
	if err := l.docs.files.Put(ctx, name, strings.NewReader(content), int64(len(content))); err != nil {
		return err
	}
	l.files[name] = content
	created, err := l.createShareWithLocalAccess(ctx, l.uniqueName("files"))
	if err != nil {
		return err
	}
	w, err := l.newRawDAVClient(created.GetLocations()[0].GetUrl())
	if err != nil {
		return err
	}
	defer w.http.CloseIdleConnections()
	for _, step := range [][]string{
		{"MKCOL", "d"}, {"PUT", "d/file"}, {"PUT", "file"}, {"PUT", "file"}, {"LOCK", "locked"},
		{"COPY", "file", "copied"}, {"COPY", "d", "e"}, {"COPY", "d", "e"}, {"MOVE", "file", "moved"}, {"MOVE", "d", "e"}, {"DELETE", "e"},
	} {
		if err := w.sendRequest(ctx, step[0], step[1], step[2:]...); err != nil {
			return err
		}
	}
	return l.deleteShare(ctx, created.GetName())
}

// exerciseVolumes creates, snapshots, extends, reverts and deletes a volume.
func (l *workloadScenario) exerciseVolumes(ctx context.Context) error {
	name := l.uniqueName("volume/disk")
	if err := l.runCommands(ctx, "volume create "+strings.TrimPrefix(name, "volume/")+" --size 16MiB"); err != nil {
		return err
	}
	l.exists[name] = true
	// The extension makes the volume differ from the snapshot, so that the revert is not skipped.
	if err := l.runCommands(ctx, "snapshot create "+name+" s", "volume extend "+name+" 32MiB", "volume revert "+name+" s --yes", "snapshot delete "+name+" s"); err != nil {
		return err
	}
	return l.deleteShare(ctx, name)
}

// exerciseShares resizes, snapshots, clones and reverts a share.
func (l *workloadScenario) exerciseShares(ctx context.Context) error {
	name, clone := l.uniqueName("share"), l.uniqueName("clone")
	created, err := l.createShareWithLocalAccess(ctx, name)
	if err != nil {
		return err
	}
	if err := l.putFiles(ctx, created, "first"); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "share extend "+name+" 32MiB", "share shrink "+name+" 16MiB", "snapshot create "+name+" s"); err != nil {
		return err
	}
	// The snapshot has a hard link to the file, so this request replaces the file with a copy.
	if err := l.sendToFiles(ctx, created, "PROPPATCH", "first"); err != nil {
		return err
	}
	if _, err := l.createShareWithLocalAccess(ctx, clone, "--from-snapshot", name+"/s"); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "share revert "+name+" s --yes"); err != nil {
		return err
	}
	if err := l.deleteShare(ctx, clone); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "snapshot delete "+name+" s"); err != nil {
		return err
	}
	return l.deleteShare(ctx, name)
}

// putFiles writes the named files to a share.
func (l *workloadScenario) putFiles(ctx context.Context, created *cairnv1.Share, names ...string) error {
	return l.sendToFiles(ctx, created, http.MethodPut, names...)
}

// sendToFiles sends one request for each of the named files of a share.
func (l *workloadScenario) sendToFiles(ctx context.Context, created *cairnv1.Share, method string, names ...string) error {
	w, err := l.newRawDAVClient(created.GetLocations()[0].GetUrl())
	if err != nil {
		return err
	}
	defer w.http.CloseIdleConnections()
	for _, name := range names {
		if err := w.sendRequest(ctx, method, name); err != nil {
			return err
		}
	}
	return nil
}

// exerciseDirectoryAdoption turns an existing directory with several file types into a share
// (`share manage`). It replicates the share if there are several servers, and then releases the
// directory again.
func (l *workloadScenario) exerciseDirectoryAdoption(ctx context.Context) error {
	name := l.uniqueName("foreign")
	server := l.Servers()[0]
	if err := createUnmanagedDir(filepath.Join(server.PoolDir(), name)); err != nil {
		return err
	}
	manage := []string{"share", "manage", name, "--pool", server.Name + "/data", "--object", name, "--size", "16MiB"}
	copies := len(l.Servers()) > 1
	if copies {
		manage = append(manage, "--type", "copies")
	}
	var managed cairnv1.Share
	if err := l.runCommand(ctx, &managed, manage...); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "access allow "+name+" ip 127.0.0.0/8 rw", "snapshot create "+name+" s"); err != nil {
		return err
	}
	exercise := l.reuseSnapshot
	if copies {
		exercise = l.replicateAdoptedShare
	}
	if err := exercise(ctx, name, &managed); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "snapshot delete "+name+" s", "share unmanage "+name); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(server.PoolDir(), name))
}

// reuseSnapshot clones the snapshot s of a share, and takes two more that start from its files. The
// second one reuses the tree of the first.
func (l *workloadScenario) reuseSnapshot(ctx context.Context, name string, share *cairnv1.Share) error {
	clone := l.uniqueName("clone")
	if _, err := l.createShareWithLocalAccess(ctx, clone, "--from-snapshot", name+"/s"); err != nil {
		return err
	}
	if err := l.deleteShare(ctx, clone); err != nil {
		return err
	}
	if err := l.putFiles(ctx, share, "later"); err != nil {
		return err
	}
	create, remove := "snapshot create "+name+" t", "snapshot delete "+name+" t"
	return l.runCommands(ctx, create, remove, create, remove)
}

func (l *workloadScenario) replicateAdoptedShare(ctx context.Context, name string, managed *cairnv1.Share) error {
	if err := l.runCommands(ctx, "replica add "+name); err != nil {
		return err
	}
	s := &replicatedShare{cluster: l.cluster, name: name}
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	if err := l.putFiles(ctx, managed, "next"); err != nil {
		return err
	}
	// Wait until the new file is replicated, which takes an incremental stream.
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	share, err := s.getShare(ctx)
	if err != nil {
		return err
	}
	for _, r := range share.GetReplicas() {
		if r.GetState() != "active" {
			if err := l.runCommands(ctx, "replica remove "+name+" "+r.GetId()); err != nil {
				return err
			}
		}
	}
	return nil
}

// createUnmanagedDir creates a directory that contains hard and symbolic links, a FIFO, and a
// read-only subdirectory. It has an extended attribute.
func createUnmanagedDir(dir string) error {
	return errors.Join(
		os.MkdirAll(filepath.Join(dir, "closed"), 0o755),
		os.WriteFile(filepath.Join(dir, "closed", "file"), []byte("inside"), 0o600),
		os.WriteFile(filepath.Join(dir, "file"), []byte("one inode"), 0o600),
		os.Link(filepath.Join(dir, "file"), filepath.Join(dir, "same")),
		os.Symlink("file", filepath.Join(dir, "symbolic")),
		syscall.Mkfifo(filepath.Join(dir, "pipe"), 0o600),
		os.Chmod(filepath.Join(dir, "closed"), 0o500),
		syscall.Setxattr(dir, "user.note", []byte("text"), 0),
	)
}

// exerciseReplication replicates a share, promotes its standby, and kills the server of its active
// replica.
func (l *workloadScenario) exerciseReplication(ctx context.Context) error {
	s := &replicatedShare{cluster: l.cluster, name: l.uniqueName("copied")}
	created, err := l.createShareWithLocalAccess(ctx, s.name, "--type", "copies", "--replicas", "2")
	if err != nil {
		return err
	}
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	if err := l.putFiles(ctx, created, "one", "two"); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "snapshot create "+s.name+" s"); err != nil {
		return err
	}
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "snapshot delete "+s.name+" s", "share promote "+s.name); err != nil {
		return err
	}
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	share, err := s.getShare(ctx)
	if err != nil {
		return err
	}
	old := l.Server(share.GetReplicas()[0].GetNode())
	if err := old.Kill(); err != nil {
		return err
	}
	if err := local.Await(ctx, "a failover of "+s.name, func(ctx context.Context) (bool, error) {
		now, err := s.getShare(ctx)
		return len(now.GetReplicas()) > 0 && now.GetReplicas()[0].GetNode() != old.Name && len(now.GetLocations()) > 0, err
	}); err != nil {
		return err
	}
	if err := errors.Join(old.Start(), l.AwaitUp(ctx, old)); err != nil {
		return err
	}
	if err := l.awaitReplicated(ctx, s); err != nil {
		return err
	}
	return l.deleteShare(ctx, s.name)
}

// awaitReplicated waits until the share's standbys have all data that was written before the call.
func (l *workloadScenario) awaitReplicated(ctx context.Context, s *replicatedShare) error {
	startedAt := time.Now()
	return local.Await(ctx, "standbys of "+s.name+" in sync", func(ctx context.Context) (bool, error) {
		api, err := s.API()
		if err != nil {
			return false, err
		}
		response, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: s.name})
		for _, r := range response.GetReplicas() {
			state, lag := r.GetReplica().GetState(), time.Duration(r.GetLagMs())*time.Millisecond
			if state == "out_of_sync" || state == "in_sync" && (lag < 0 || lag > time.Since(startedAt) || r.GetLagBytes() != 0) {
				return false, fmt.Errorf("%v", r)
			}
		}
		return len(response.GetReplicas()) > 1, err
	})
}

func (l *workloadScenario) verifyRecovery() {
	l.t.Helper()
	startedAt := time.Now()
	l.points.restartDeadServers(l.cluster)
	l.awaitBackupTasks()
	l.waitUntil(convergenceTimeout, "convergence after the kill", l.isConvergedWithReplicas)
	if took := time.Since(startedAt); took > convergenceTimeout/3 {
		l.t.Logf("converged after %s", took.Round(time.Millisecond))
	}
	for name, content := range l.files {
		if got, err := readDAVFile(l.t.Context(), l.docs.files, name); err != nil || string(got) != content {
			l.t.Errorf("%s was acknowledged and now reads %d bytes (%v), want %d", name, len(got), err, len(content))
		}
	}
	l.awaitSameState()
	l.verifyAndDeleteTestShares()
}

// verifyAndDeleteTestShares checks that every acknowledged creation or deletion of a share took
// effect. It then deletes the shares that an interrupted workload left behind.
func (l *workloadScenario) verifyAndDeleteTestShares() {
	l.t.Helper()
	ctx := l.t.Context()
	api, err := l.API(l.Servers()[0])
	l.cluster.mustSucceed(err)
	shares, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
	l.cluster.mustSucceed(err)
	found := map[string]bool{}
	for _, s := range shares.GetShares() {
		if s.GetFormat() == string(cairn.FormatBlock) {
			found["volume/"+s.GetName()] = true
			continue
		}
		found[s.GetName()] = true
	}
	for name, exists := range l.exists {
		if found[name] != exists {
			l.t.Errorf("share %s: exists: %t, want %t as acknowledged", name, found[name], exists)
		}
	}
	snapshots, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
	l.cluster.mustSucceed(err)
	for _, s := range snapshots.GetSnapshots() {
		l.cluster.mustSucceed(l.runCommands(ctx, "snapshot delete "+s.GetShareName()+" "+s.GetName()))
	}
	l.checkBackupsRestorable(found)
	l.checkImportedVolumesComplete(found)
	for name := range found {
		if name != "docs" {
			l.cluster.mustSucceed(l.deleteShare(ctx, name))
		}
	}
	l.exists = map[string]bool{"docs": true}
	left, err := filepath.Glob(filepath.Join(l.Servers()[0].PoolDir(), "foreign-*"))
	l.cluster.mustSucceed(err)
	for _, dir := range left {
		l.cluster.mustSucceed(os.RemoveAll(dir))
	}
}

// isConvergedWithReplicas is like isConverged, but allows shares with any number of replicas. It
// reports whether every share and snapshot is healthy, every replica has converged and is in sync,
// and the pools match the replicated state. It ignores replication snapshots (sync points) and
// directories that the test created.
func (c *cluster) isConvergedWithReplicas(ctx context.Context) (bool, error) {
	if err := c.EmptyBin(ctx); err != nil {
		return false, err
	}
	api, err := c.API(c.Servers()[0])
	if err != nil {
		return false, err
	}
	shares, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
	if err != nil {
		return false, err
	}
	snapshots, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
	if err != nil {
		return false, err
	}
	want, diverged := map[string][]string{}, map[string]bool{}
	replicas := map[string][]*cairnv1.Replica{} // keyed by share ID
	for _, s := range shares.GetShares() {
		if s.GetManilaStatus() != "available" || s.GetFault() != nil {
			return false, fmt.Errorf("share %s is %s (%v)", s.GetName(), s.GetManilaStatus(), s.GetFault())
		}
		replicas[s.GetId()] = s.GetReplicas()
		for _, r := range s.GetReplicas() {
			if !r.GetSettled() || r.GetFault() != nil || r.GetState() == "out_of_sync" {
				return false, fmt.Errorf("share %s: replica on %s is %s, settled %t (%v)", s.GetName(), r.GetNode(), r.GetState(), r.GetSettled(), r.GetFault())
			}
			want[r.GetNode()] = append(want[r.GetNode()], r.GetId())
		}
	}
	for _, s := range snapshots.GetSnapshots() {
		if s.GetStatus() != "available" || s.GetFault() != nil {
			return false, fmt.Errorf("snapshot %s/%s is %s (%v)", s.GetShareName(), s.GetName(), s.GetStatus(), s.GetFault())
		}
		if diverged[s.GetId()] = s.GetDiverged(); s.GetDiverged() {
			// A diverged snapshot (unreplicated writes saved after a failover) exists only on the
			// formerly active replica.
			continue
		}
		for _, r := range replicas[s.GetShare()] {
			want[r.GetNode()] = append(want[r.GetNode()], path.Join(r.GetId(), "snapshots", s.GetId()))
		}
	}
	for _, s := range c.Servers() {
		got, err := s.ListPoolContents()
		if err != nil {
			return false, err
		}
		got = slices.DeleteFunc(got, func(name string) bool {
			last := path.Base(name)
			return diverged[last] || strings.HasPrefix(last, "sync-") && path.Base(path.Dir(name)) == "snapshots" || strings.HasPrefix(name, "foreign-")
		})
		slices.Sort(want[s.Name])
		if !slices.Equal(got, want[s.Name]) {
			return false, fmt.Errorf("the pool of %s contains\n  %v\nbut the state expects\n  %v", s.Name, got, want[s.Name])
		}
	}
	state, err := c.Agree(ctx)
	return state.Index > 0, err
}

// rawDAVClient is a WebDAV client that can also send the methods that package dav lacks.
type rawDAVClient struct {
	http *http.Client
	base string
}

func (c *cluster) newRawDAVClient(url string) (*rawDAVClient, error) {
	ca, err := c.CA()
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &rawDAVClient{&http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}}, Timeout: 20 * time.Second,
	}, url}, nil
}

// lockInfo is the body of a LOCK request. Locking a name that does not exist creates an empty file.
const lockInfo = `<?xml version="1.0"?><D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockinfo>`

// uploadContent returns the body that rawDAVClient uploads for the named file.
func uploadContent(name string) string { return strings.Repeat(name, 3000) }

func (w *rawDAVClient) sendRequest(ctx context.Context, method, name string, to ...string) error {
	body := ""
	switch method {
	case http.MethodPut:
		body = uploadContent(name)
	case "LOCK":
		body = lockInfo
	case "PROPPATCH":
		body = `<propertyupdate xmlns="DAV:"><set><prop><colour xmlns="urn:x">red</colour></prop></set></propertyupdate>`
	}
	request, err := http.NewRequestWithContext(ctx, method, w.base+name, bytes.NewReader([]byte(body)))
	if err != nil {
		return err
	}
	if len(to) > 0 {
		request.Header.Set("Destination", w.base+to[0])
		request.Header.Set("Overwrite", "T")
	}
	response, err := w.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return &dav.StatusError{Method: method, Path: name, Status: response.StatusCode}
	}
	return nil
}

func (w *rawDAVClient) getFile(ctx context.Context, name string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, w.base+name, nil)
	if err != nil {
		return nil, err
	}
	response, err := w.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, &dav.StatusError{Method: http.MethodGet, Path: name, Status: response.StatusCode}
	}
	return io.ReadAll(response.Body)
}
