package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The replicated share and its type. Standbys sync every second to keep the demonstration short.
const (
	replicatedShare = "journal"
	replicatedType  = "copied"
	replicatedSpecs = "replication_type=dr failover=auto snapshot_support=true mount_snapshot_support=true cairn:replication_interval=1s"
)

const (
	// recordsBefore and recordsAfter are how many records have to be acknowledged before the kill,
	// and after it.
	recordsBefore = 100
	recordsAfter  = 50
	// minTakeoverDelay is the shortest possible time between killing a server and the failover,
	// which must wait for the server's lease to expire.
	minTakeoverDelay = time.Second
	// minLag is the standby's minimum lag at the kill. The demonstration deliberately picks a
	// moment at which writes will be lost.
	minLag = 300 * time.Millisecond
	// takeoverTimeout is how long to wait for a failover before the scenario fails.
	takeoverTimeout = 45 * time.Second
)

// takeover is the failover scenario. It creates a share with two replicas, kills the server of the
// active one, and later recovers the lost writes from that server.
type takeover struct {
	stage
	output   bytes.Buffer    // buffered output, printed when the scenario has finished
	survivor *local.Server   // server of the main share, which must not be killed
	ready    <-chan struct{} // closed when the scenario is allowed to kill a server

	password string
	victim   *local.Server
	killed   time.Time
	acks     []time.Time

	took     time.Duration // time from the kill to the first record that the new active replica acknowledged
	window   time.Duration // window of possibly lost writes, as the failover event reported it
	lost     loss
	diverged string // name of the snapshot that holds the killed server's unreplicated writes

	err  error
	done chan struct{}
}

// startFailoverScenario runs the failover scenario in the background. Call waitForScenarioOutput to
// get its output.
func startFailoverScenario(ctx context.Context, cluster *local.Cluster, survivor *local.Server, ready <-chan struct{}) *takeover {
	t := &takeover{survivor: survivor, ready: ready, done: make(chan struct{})}
	t.stage = stage{&t.output, cluster}
	go func() {
		defer close(t.done)
		t.err = t.runFailoverScenario(ctx)
	}()
	return t
}

// waitForScenarioOutput waits for the scenario to finish and returns its output.
func (t *takeover) waitForScenarioOutput() (string, error) {
	<-t.done
	return strings.TrimSpace(t.output.String()), t.err
}

func (t *takeover) runFailoverScenario(ctx context.Context) error {
	for _, part := range []func(context.Context) error{t.createShare, t.chooseServerToKill, t.killActiveServer, t.checkLostWrites, t.restartKilledServer, t.verifySnapshotHasLostWrites} {
		if err := part(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (t *takeover) createShare(ctx context.Context) error {
	newType := []string{"type", "create", replicatedType}
	for spec := range strings.FieldsSeq(replicatedSpecs) {
		newType = append(newType, "--spec", spec)
	}
	if err := t.runCLI(ctx, nil, newType...); err != nil {
		return err
	}
	if err := t.runCLI(ctx, nil, "share", "create", replicatedShare, "--size", "1GiB", "--type", replicatedType, "--replicas", "2"); err != nil {
		return err
	}
	var access cairnv1.AllowAccessResponse
	if err := t.runCLI(ctx, &access, "access", "allow", replicatedShare, "user", userName, "rw"); err != nil {
		return err
	}
	t.password = access.GetPassword().GetPassword()
	return t.waitForReplicasInSync(ctx)
}

// chooseServerToKill selects the server that holds the active replica. The server of the demo's
// main share must survive, so the active replica is first switched away from it if necessary. Raft
// leadership is also moved off the chosen server, because an earlier step already kills a leader.
func (t *takeover) chooseServerToKill(ctx context.Context) error {
	share, err := t.getShare(ctx)
	if err != nil {
		return err
	}
	if share.GetReplicas()[0].GetNode() == t.survivor.Name {
		if err := t.runCLI(ctx, nil, "share", "promote", replicatedShare); err != nil {
			return err
		}
		if share, err = t.getShare(ctx); err != nil {
			return err
		}
	}
	t.victim = t.cluster.Server(share.GetReplicas()[0].GetNode())
	leader, err := t.cluster.Leader(ctx)
	if err != nil || leader != t.victim {
		return err
	}
	return t.runCLI(ctx, nil, "cluster", "leader", "transfer", t.survivor.Name)
}

// killActiveServer starts a writer, kills the server of the active replica, and waits until writes
// are acknowledged again. The writer uses another server's URL, so it notices only one slow
// request.
func (t *takeover) killActiveServer(ctx context.Context) error {
	select {
	case <-t.ready:
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, takeoverTimeout)
	defer cancel()
	files, err := t.dialShareViaSurvivingServer(ctx)
	if err != nil {
		return err
	}
	defer files.Close()
	journal := startRecordWriter(ctx, files)
	defer journal.stopAndWait()
	if _, err := journal.waitForAcks(ctx, recordsBefore, time.Time{}); err != nil {
		return err
	}
	if err := t.waitForStandbyLag(ctx); err != nil {
		return err
	}
	t.killed = time.Now()
	if err := t.victim.Kill(); err != nil {
		return err
	}
	first, err := journal.waitForAcks(ctx, recordsAfter, t.killed.Add(minTakeoverDelay))
	if err != nil {
		return fmt.Errorf("no standby took over from %s: %w", t.victim.Name, err)
	}
	t.took = first.Sub(t.killed)
	t.acks = journal.stopAndWait()
	t.printf("        process of %s, which has the active replica, killed; the next record was acknowledged after %s, by the same URL, which is that of %s",
		t.victim.Name, roundDuration(t.took), t.survivor.Name)
	return nil
}

// checkLostWrites checks the writes that the failover lost. All of them must lie within the time
// window that the failover event reported.
func (t *takeover) checkLostWrites(ctx context.Context) error {
	down, err := t.readLossWindowFromEvents(ctx)
	if err != nil {
		return err
	}
	files, err := t.dialShareViaSurvivingServer(ctx)
	if err != nil {
		return err
	}
	defer files.Close()
	survived, err := readRecordNumbers(ctx, files)
	if err != nil {
		return err
	}
	if t.lost, err = findLostRecords(t.acks, t.killed.Add(minTakeoverDelay), down.Add(-t.window), func(n int) bool { return survived[n] }); err != nil {
		return err
	}
	t.printf("        the failover says that up to %s of writes stay behind", t.window)
	if len(t.lost.records) == 0 {
		t.printf("        %d records acknowledged, none lost", len(t.acks))
		return nil
	}
	t.printf("        %d records acknowledged; the %d last ones before the kill are missing, the first of them %s old at the kill: within that window",
		len(t.acks), len(t.lost.records), roundDuration(t.killed.Sub(t.lost.earliest)))
	return nil
}

// lossWindowPattern extracts the window of lost writes from the message of a failover event.
var lossWindowPattern = regexp.MustCompile(`up to (\S+) of writes stay behind`)

// readLossWindowFromEvents reads from the failover event how long a period of writes may have been
// lost, and stores it in t.window. It returns the end of that period, when the killed server was
// declared down.
func (t *takeover) readLossWindowFromEvents(ctx context.Context) (down time.Time, err error) {
	api, err := t.apiClient()
	if err != nil {
		return down, err
	}
	response, err := api.Events().ListEvents(ctx, &cairnv1.ListEventsRequest{Project: "*", Since: t.killed.Format(time.RFC3339)})
	if err != nil {
		return down, err
	}
	for _, event := range response.GetEvents() {
		switch {
		case event.GetKind() == "node.down" && event.GetResource() == "node/"+t.victim.Name:
			if down, err = time.Parse(time.RFC3339Nano, event.GetAt()); err != nil {
				return down, fmt.Errorf("event %d: %w", event.GetSeq(), err)
			}
		case event.GetKind() == "share.failover":
			found := lossWindowPattern.FindStringSubmatch(event.GetMessage())
			if found == nil || down.IsZero() {
				return down, fmt.Errorf("event %d: does not say what stays behind, or comes before the node was down: %s", event.GetSeq(), event.GetMessage())
			}
			if t.window, err = time.ParseDuration(found[1]); err != nil {
				return down, fmt.Errorf("event %d: %w", event.GetSeq(), err)
			}
			return down, nil
		}
	}
	return down, errors.New("no failover event was found")
}

// readRecordNumbers reads the numbered test files (records) in the share and returns the set of
// their numbers. A record with unexpected content is an error.
func readRecordNumbers(ctx context.Context, files *dav.Client) (map[int]bool, error) {
	list, err := files.List(ctx)
	if err != nil {
		return nil, err
	}
	records := map[int]bool{}
	for name := range list.Files {
		var n int
		if _, err := fmt.Sscanf(name, "record-%06d", &n); err != nil || fileNameOfRecord(n) != name {
			return nil, fmt.Errorf("mismatch: %q is not a record", name)
		}
		got, _, err := downloadFile(ctx, files, name)
		if err != nil {
			return nil, err
		}
		if got != checksumOf(contentOfRecord(n)) {
			return nil, fmt.Errorf("mismatch: %q has another content", name)
		}
		records[n] = true
	}
	return records, nil
}

// restartKilledServer restarts the killed server. Before it becomes a standby, it must save its
// unreplicated writes in a snapshot, called the diverged snapshot.
func (t *takeover) restartKilledServer(ctx context.Context) error {
	if err := t.victim.Start(); err != nil {
		return err
	}
	if err := t.cluster.AwaitUp(ctx, t.victim); err != nil {
		return err
	}
	if err := t.waitForReplicasInSync(ctx); err != nil {
		return err
	}
	t.printf("        %s is back as a standby", t.victim.Name)
	if len(t.lost.records) == 0 {
		return nil
	}
	if err := t.runCLI(ctx, nil, "replica", "list", replicatedShare, "--diverged"); err != nil {
		return err
	}
	response, err := t.listReplicas(ctx)
	if err != nil {
		return err
	}
	if len(response.GetDiverged()) != 1 {
		return fmt.Errorf("%d diverged snapshots are listed, want 1", len(response.GetDiverged()))
	}
	t.diverged = response.GetDiverged()[0].GetName()
	return nil
}

// verifySnapshotHasLostWrites checks that the snapshot of the killed server's unreplicated writes
// contains every lost record.
func (t *takeover) verifySnapshotHasLostWrites(ctx context.Context) error {
	if t.diverged == "" {
		return nil
	}
	var access cairnv1.AllowAccessResponse
	if err := t.runCLI(ctx, &access, "snapshot", "allow", replicatedShare, t.diverged, "user", userName); err != nil {
		return err
	}
	var snapshot cairnv1.Snapshot
	if err := t.runCLI(ctx, &snapshot, "snapshot", "show", replicatedShare, t.diverged); err != nil {
		return err
	}
	url, err := preferredURL(snapshot.GetLocations())
	if err != nil {
		return err
	}
	files, err := t.dialWebDAV(url, access.GetPassword().GetPassword(), 1)
	if err != nil {
		return err
	}
	defer files.Close()
	kept, err := readRecordNumbers(ctx, files)
	if err != nil {
		return err
	}
	for n, at := range t.acks {
		if at.Before(t.killed) && !kept[n] {
			return fmt.Errorf("mismatch: record %d, which %s has acknowledged, is not in %s", n, t.victim.Name, t.diverged)
		}
	}
	t.printf("        read from %s on %s: all %d lost records, and the %d before them", t.diverged, t.victim.Name, len(t.lost.records), t.lost.records[0])
	return nil
}

// deleteShare deletes the replicated share, and the snapshot that saved the killed server's
// unreplicated writes.
func (t *takeover) deleteShare(ctx context.Context) error {
	if t.diverged != "" {
		if err := t.runCLI(ctx, nil, "snapshot", "delete", replicatedShare, t.diverged); err != nil {
			return err
		}
	}
	return t.runCLI(ctx, nil, "share", "delete", replicatedShare, "--yes")
}

// apiClient returns an API client for the surviving server.
func (t *takeover) apiClient() (*client.Client, error) { return t.cluster.API(t.survivor) }

func (t *takeover) getShare(ctx context.Context) (*cairnv1.Share, error) {
	api, err := t.apiClient()
	if err != nil {
		return nil, err
	}
	response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: replicatedShare})
	if err == nil && len(response.GetShare().GetReplicas()) == 0 {
		err = fmt.Errorf("share %s: has no replica", replicatedShare)
	}
	return response.GetShare(), err
}

func (t *takeover) listReplicas(ctx context.Context) (*cairnv1.ListReplicasResponse, error) {
	api, err := t.apiClient()
	if err != nil {
		return nil, err
	}
	return api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: replicatedShare})
}

// dialShareViaSurvivingServer returns a WebDAV client that reaches the share through the surviving
// server, which forwards its requests.
func (t *takeover) dialShareViaSurvivingServer(ctx context.Context) (*dav.Client, error) {
	share, err := t.getShare(ctx)
	if err != nil {
		return nil, err
	}
	for _, l := range share.GetLocations() {
		if strings.Contains(l.GetUrl(), t.survivor.HTTPAddress()) {
			return t.dialWebDAV(l.GetUrl(), t.password, 1)
		}
	}
	return nil, fmt.Errorf("share %s: %s is not among its locations", replicatedShare, t.survivor.Name)
}

// waitForReplicasInSync waits until both replicas are in sync.
func (t *takeover) waitForReplicasInSync(ctx context.Context) error {
	return local.Await(ctx, "both replicas in sync", func(ctx context.Context) (bool, error) {
		response, err := t.listReplicas(ctx)
		if err != nil {
			return false, err
		}
		for _, r := range response.GetReplicas() {
			if r.GetReplica().GetState() == string(cairn.ReplicaOutOfSync) {
				return false, fmt.Errorf("the one on %s is out of sync (%s)", r.GetReplica().GetNode(), r.GetError())
			}
		}
		return len(response.GetReplicas()) == 2, nil
	})
}

// waitForStandbyLag waits until the standby has synced once more and then lags by at least minLag.
func (t *takeover) waitForStandbyLag(ctx context.Context) error {
	began := time.Now()
	return local.Await(ctx, "the standby to follow, and to be behind again", func(ctx context.Context) (bool, error) {
		response, err := t.listReplicas(ctx)
		if err != nil {
			return false, err
		}
		for _, r := range response.GetReplicas() {
			if r.GetReplica().GetNode() != t.victim.Name {
				lag := time.Duration(r.GetLagMs()) * time.Millisecond
				return lag >= minLag && time.Now().Add(-lag).After(began), nil
			}
		}
		return false, nil
	})
}
