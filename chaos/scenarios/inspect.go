package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newRandom(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 1)) }

// findLeader returns the leader according to the first server that knows one, or nil.
func (r *run) findLeader(ctx context.Context) *local.Server {
	for _, s := range r.world.Cluster.Servers() {
		if status, err := r.world.Cluster.Status(ctx, s); err == nil && status.GetLeader() != "" {
			return r.world.Cluster.Server(status.GetLeader())
		}
	}
	return nil
}

// findActiveServer returns the server with the active replica of the share selected by index, or
// nil if that is unknown. Shares and volumes with mirrors take precedence.
func (r *run) findActiveServer(ctx context.Context, index int) *local.Server {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	shares := r.sharesWithMirrors()
	if len(shares) == 0 {
		shares = r.traffic.Shares()
	}
	resp, err := r.world.API.Shares().GetShare(ctx, &cairnv1.GetShareRequest{
		Share: shares[index%len(shares)].ID, Read: &cairnv1.Read{Stale: true},
	})
	if err != nil || len(resp.GetShare().GetReplicas()) == 0 {
		return nil
	}
	return r.world.Cluster.Server(resp.GetShare().GetReplicas()[0].GetNode())
}

// convergeAndInspect waits for the cluster to converge and collects its final state.
func (r *run) convergeAndInspect(ctx context.Context, healed time.Duration) error {
	r.logf("all faults are healed; waiting for the cluster to converge")
	f := &r.result.Final
	r.result.History = r.traffic.History()
	if err := r.traffic.StopBackgroundWork(ctx); err != nil {
		f.Transient = append(f.Transient, model.Transient{Resource: "the cluster", State: "not converged: " + err.Error(), For: r.traffic.Now() - healed})
		return nil // validate.Settled reports the unconverged cluster as a violation.
	}
	f.Transient = r.awaitConvergence(ctx, healed)
	for _, t := range f.Transient {
		if t.For > r.Limits.Settle {
			r.logf("%s is still %s", t.Resource, t.State)
		}
	}
	f.Joins = r.world.Joins()
	var err error
	if f.Streams, err = r.traffic.Streams(ctx); err != nil {
		return err
	}
	if f.States, err = r.collectNodeStates(ctx); err != nil {
		return err
	}
	for {
		found := *f
		err := r.collectFinalState(ctx, healed, &found)
		if !errors.Is(err, cairn.ErrUnavailable) {
			*f = found
			return err
		}
		lost := model.Transient{Resource: "the cluster", State: "not answering: " + err.Error(), For: r.traffic.Now() - healed}
		if f.Transient = append(f.Transient, lost); lost.For > r.Limits.Settle {
			return nil // validate.Settled reports the unresponsive cluster as a violation.
		}
	}
}

// collectFinalState reads all shares, probes the access rules and inspects the disks.
func (r *run) collectFinalState(ctx context.Context, healed time.Duration, f *model.Final) error {
	if err := r.readShares(ctx, healed, f); err != nil {
		return err
	}
	if err := r.inspectSynchronousVolume(ctx, healed, f); err != nil {
		return err
	}
	if r.world.Cluster == nil {
		return nil
	}
	if err := r.inspectMirroredShare(ctx, f); err != nil {
		return err
	}
	if err := r.probeAccess(ctx, healed, f); err != nil {
		return err
	}
	return r.inspectDisks(ctx, healed, f)
}

// awaitConvergence polls until no resource is in a transitional state or the convergence timeout
// has passed. It returns the transitional states that it observed.
func (r *run) awaitConvergence(ctx context.Context, healed time.Duration) []model.Transient {
	limit := r.Limits.Settle + r.Limits.Settle/4
	seen := map[string]model.Transient{}
	for {
		unsettled, err := r.listUnconvergedResources(ctx)
		since := r.traffic.Now() - healed
		if err != nil {
			unsettled = map[string]string{"the cluster": "not answering: " + err.Error()}
		}
		for resource, state := range unsettled {
			seen[resource] = model.Transient{Resource: resource, State: state, For: since}
		}
		if len(unsettled) == 0 || since > limit || ctx.Err() != nil {
			var all []model.Transient
			for _, t := range seen {
				all = append(all, t)
			}
			if len(all) == 0 {
				all = []model.Transient{{Resource: "the cluster", State: "at rest", For: since}}
			}
			return all
		}
		local.Pause(ctx, 250*time.Millisecond)
	}
}

// listUnconvergedResources returns the state of each resource that has not converged, keyed by
// resource.
func (r *run) listUnconvergedResources(ctx context.Context) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	unsettled := map[string]string{}
	nodes, err := r.world.API.Nodes().ListNodes(ctx, &cairnv1.ListNodesRequest{})
	if err != nil {
		return nil, err
	}
	for _, n := range nodes.GetNodes() {
		if n.GetState() != "up" || n.GetDraining() {
			unsettled["node/"+n.GetName()] = fmt.Sprintf("%s, draining %t", n.GetState(), n.GetDraining())
		}
	}
	shares, err := r.world.API.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
	if err != nil {
		return nil, err
	}
	for _, s := range shares.GetShares() {
		if s.GetManilaStatus() != "available" || s.GetFault() != nil {
			unsettled["share/"+s.GetId()] = fmt.Sprintf("%s (%s)", s.GetManilaStatus(), s.GetFault().GetMessage())
		}
		for _, replica := range s.GetReplicas() {
			if r.traffic.Readable(s) && replica.GetState() == "in_sync" && len(replica.GetLocations()) == 0 {
				unsettled["replica/"+replica.GetId()] = "not readable on " + replica.GetNode()
			}
			if (!replica.GetSettled() || replica.GetState() == "out_of_sync" || replica.GetFault() != nil) && !awaitsOperator(replica) {
				unsettled["replica/"+replica.GetId()] = fmt.Sprintf("%s on %s, settled %t (%s)", replica.GetState(), replica.GetNode(), replica.GetSettled(), replica.GetFault().GetMessage())
			}
		}
	}
	snapshots, err := r.world.API.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
	if err != nil {
		return nil, err
	}
	for _, s := range snapshots.GetSnapshots() {
		if s.GetStatus() != "available" || s.GetFault() != nil {
			unsettled["snapshot/"+s.GetId()] = fmt.Sprintf("%s (%s)", s.GetStatus(), s.GetFault().GetMessage())
		}
	}
	return unsettled, r.addUnconvergedRules(ctx, unsettled)
}

// awaitsOperator reports whether a former active replica cannot follow until an operator deletes
// its diverged snapshot, as docs/operations/failover.md describes. The traffic causes that when it
// promotes a new replica and deletes the last common snapshot.
func awaitsOperator(replica *cairnv1.Replica) bool {
	return strings.Contains(replica.GetFault().GetMessage(), "has no snapshot in common with the active replica, but has diverged snapshot")
}

func (r *run) addUnconvergedRules(ctx context.Context, unsettled map[string]string) error {
	rules, err := r.world.API.Access().ListAccess(ctx, &cairnv1.ListAccessRequest{Target: &cairnv1.AccessTarget{Share: r.traffic.AccessRuleShareID()}})
	for _, rule := range rules.GetRules() {
		if rule.GetState() != "active" {
			unsettled["rule/"+rule.GetId()] = rule.GetState()
		}
	}
	return err
}

// collectNodeStates polls every node until all have applied the same log entry. It returns all
// observed states.
func (r *run) collectNodeStates(ctx context.Context) ([]model.StateAt, error) {
	var all []model.StateAt
	queryNodes := func(ctx context.Context) (map[uint64]bool, error) {
		indexes := map[uint64]bool{}
		if r.world.Cluster == nil {
			status, err := r.world.API.Cluster().GetClusterStatus(ctx, &cairnv1.GetClusterStatusRequest{})
			if err == nil {
				all = append(all, stateFromStatus(status))
				indexes[status.GetAppliedIndex()] = true
			}
			return indexes, err
		}
		for _, s := range r.world.Cluster.Servers() {
			status, err := r.world.Cluster.Status(ctx, s)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.Name, err)
			}
			all = append(all, stateFromStatus(status))
			indexes[status.GetAppliedIndex()] = true
		}
		return indexes, nil
	}
	return all, local.Await(ctx, "all servers at the same entry", func(ctx context.Context) (bool, error) {
		indexes, err := queryNodes(ctx)
		return err == nil && len(indexes) == 1, err
	})
}

func stateFromStatus(s *cairnv1.GetClusterStatusResponse) model.StateAt {
	return model.StateAt{Node: s.GetAnsweredBy(), Index: s.GetAppliedIndex(), Digest: s.GetDigest(), Diverged: s.GetDiverged()}
}

// retryUntilConvergenceTimeout calls the attempt function until it succeeds or the convergence
// timeout has passed. It is for requests that must succeed on a converged cluster.
func (r *run) retryUntilConvergenceTimeout(ctx context.Context, what string, attempt func(ctx context.Context) error) error {
	began := r.traffic.Now()
	return local.Await(ctx, what, func(ctx context.Context) (bool, error) {
		err := attempt(ctx)
		if err != nil && r.traffic.Now()-began > r.Limits.Settle {
			err = local.Fatal(err)
		}
		return err == nil, err
	})
}

// readShares reads every record of every share. A share whose first read fails is recorded as not
// yet converged.
func (r *run) readShares(ctx context.Context, healed time.Duration, f *model.Final) error {
	for i, share := range r.traffic.Shares() {
		endpoints, err := r.traffic.Endpoints(ctx, share)
		if err != nil {
			return err
		}
		var files map[string]string
		broken := false
		err = r.retryUntilConvergenceTimeout(ctx, "the whole content of share "+share.Name, func(ctx context.Context) error {
			if files, err = traffic.Read(ctx, endpoints[i%len(endpoints)]); err != nil {
				broken = true
				r.recordAnomaly("share %s: read failed: %v", share.Name, err)
			}
			return err
		})
		if broken {
			f.Transient = append(f.Transient, model.Transient{Resource: "share/" + share.Name, State: "not readable", For: r.traffic.Now() - healed})
		}
		if err != nil {
			continue // Skip the unreadable share; validate.NothingLost reports it as a violation.
		}
		f.Lists = append(f.Lists, listShareRepeatedly(ctx, share.Name, endpoints)...)
		f.Shares = append(f.Shares, model.Contents{Share: share.Name, Files: files, Kept: map[string]string{}, DiskLost: r.world.Wiped() || r.world.Cluster == nil})
	}
	return nil
}

// listShareRepeatedly lists a share many times, rotating through its endpoints.
func listShareRepeatedly(ctx context.Context, share string, endpoints []traffic.Endpoint) (all []model.Listing) {
	const times = 30
	for n := range times {
		l := model.Listing{Share: share}
		if _, err := endpoints[n%len(endpoints)].List(ctx); err != nil {
			l.Fault = err.Error()
		}
		all = append(all, l)
	}
	return all
}

// failoverMessage matches the message of a share.failover event.
var failoverMessage = regexp.MustCompile(`node (\S+) takes over from node (\S+); up to (\S+) of writes`)

// extractTakeovers returns the failovers and promotions that the cluster's events report. It takes
// their epochs from the acknowledged writes, because the events can be incomplete: a promotion has
// no event if a failover interrupts it.
func extractTakeovers(streams []model.Stream, shares []*traffic.Share, acks []model.Ack) []model.Takeover {
	down := map[string]time.Duration{}
	var all []model.Takeover
	if len(streams) == 0 {
		return nil
	}
	for _, event := range streams[0].Events {
		name := ""
		for _, share := range shares {
			if (event.Resource == "share/"+share.Name || event.Resource == "volume/"+share.Name) && strings.Contains(event.Project, "-data") {
				name = share.Name
			}
		}
		match := failoverMessage.FindStringSubmatch(event.Message)
		switch {
		case event.Kind == "node.down":
			down[strings.TrimPrefix(event.Resource, "node/")] = event.At
		case event.Kind == "node.up": // A later failover from this node is due to its pool.
			delete(down, strings.TrimPrefix(event.Resource, "node/"))
		case name == "":
		case event.Kind == "share.promoted":
			all = append(all, model.Takeover{Share: name, From: epochAt(acks, name, event.At), Planned: true, At: event.At})
		case event.Kind == "share.failover" && match != nil:
			t := model.Takeover{Share: name, At: event.At}
			// If the failover's data loss window cannot be parsed, it stays 0 and the check
			// tolerates no loss.
			t.LeftBehind, _ = time.ParseDuration(match[3])
			if at, known := down[match[2]]; known {
				t.At = at
			}
			t.From = epochAt(acks, name, t.At)
			all = append(all, t)
		}
	}
	return all
}

// epochAt returns the share's newest epoch among the acknowledged writes that started before the
// given time.
func epochAt(acks []model.Ack, share string, at time.Duration) (epoch uint64) {
	for _, ack := range acks {
		if ack.Share == share && ack.Call < at {
			epoch = max(epoch, ack.Epoch)
		}
	}
	return epoch
}
