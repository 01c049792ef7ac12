package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/support"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// clusterSupportBundleParts returns the parts of a support bundle that come from the API.
func (r *runner) clusterSupportBundleParts() []support.Part {
	return []support.Part{
		{Name: "cluster.json", About: "leader and members, as one node sees them", Get: func(ctx context.Context) ([]byte, error) {
			status, err := r.GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
			if err != nil {
				return nil, err
			}
			return support.RedactedJSONLines([]*pb.GetClusterStatusResponse{status})
		}},
		{Name: "nodes.json", About: "nodes", Get: newBundlePartFromList(r.listNodesInScope)},
		{Name: "pools.json", About: "pools", Get: newBundlePartFromList(r.listPoolsInScope)},
		{Name: "shares.json", About: "shares and volumes with their replicas", Get: newBundlePartFromList(r.listSharesInScope)},
		{Name: "events.json", About: "recent events", Get: newBundlePartFromList(r.listEventsInScope)},
		{Name: "why.txt", About: "output of cairn why for each unhealthy resource", Get: r.explainUnhealthyResources},
	}
}

// listScope selects the project and the read consistency of a listing.
type listScope struct {
	project string
	read    *pb.Read
}

const everyProject = "*"

// consistentReadTimeout is how long to wait for a consistent read before falling back to a stale
// one.
const consistentReadTimeout = 10 * time.Second

// newBundlePartFromList returns a function that produces one file of a support bundle. The function
// lists resources with the given callback and encodes them as redacted JSON lines.
func newBundlePartFromList[M proto.Message](list func(context.Context, listScope) ([]M, error)) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		items, problem := listWithStaleFallback(ctx, list)
		lines, err := support.RedactedJSONLines(items)
		return lines, errors.Join(err, problem)
	}
}

// listWithStaleFallback lists the resources visible to the user, with a consistent read. If that
// read fails, for example without a quorum, it retries with a stale read. It then returns the items
// together with an error that warns that they may be outdated.
func listWithStaleFallback[M proto.Message](ctx context.Context, list func(context.Context, listScope) ([]M, error)) ([]M, error) {
	bounded, cancel := context.WithTimeout(ctx, consistentReadTimeout)
	defer cancel()
	items, consistentErr := listInPermittedProjects(bounded, &pb.Read{Usage: true}, list)
	if consistentErr == nil || errors.Is(consistentErr, cairn.ErrDenied) {
		return items, consistentErr
	}
	items, err := listInPermittedProjects(ctx, &pb.Read{Stale: true}, list)
	if err != nil {
		return nil, err
	}
	return items, fmt.Errorf("may be outdated, because only the node's local state could be read: %w", consistentErr)
}

// listInPermittedProjects lists resources across all projects. If the user lacks permission for
// that, it lists only the user's own project.
func listInPermittedProjects[M proto.Message](ctx context.Context, read *pb.Read, list func(context.Context, listScope) ([]M, error)) ([]M, error) {
	items, err := list(ctx, listScope{everyProject, read})
	if errors.Is(err, cairn.ErrDenied) {
		return list(ctx, listScope{"", read})
	}
	return items, err
}

func (r *runner) listNodesInScope(ctx context.Context, e listScope) ([]*pb.Node, error) {
	resp, err := r.ListNodes(ctx, &pb.ListNodesRequest{Read: e.read})
	return resp.GetNodes(), err
}

func (r *runner) listPoolsInScope(ctx context.Context, e listScope) ([]*pb.Pool, error) {
	resp, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: e.read})
	return resp.GetPools(), err
}

func (r *runner) listSharesInScope(ctx context.Context, e listScope) ([]*pb.Share, error) {
	return r.listAllSharePages(ctx, &pb.ListSharesRequest{Project: e.project, Read: e.read})
}

// maxBundleEvents limits the number of events in a support bundle.
const maxBundleEvents = 2000

func (r *runner) listEventsInScope(ctx context.Context, e listScope) ([]*pb.Event, error) {
	oldest, err := r.ListEvents(ctx, &pb.ListEventsRequest{Project: e.project, Read: e.read, PageSize: 1})
	if err != nil || len(oldest.GetEvents()) == 0 {
		return nil, err
	}
	newest := oldest.GetNewest()
	var events []*pb.Event
	for after := max(newest-min(newest, maxBundleEvents), oldest.GetEvents()[0].GetSeq()-1); ; after = events[len(events)-1].GetSeq() {
		page, err := r.ListEvents(ctx, &pb.ListEventsRequest{Project: e.project, Read: e.read, After: after})
		if err != nil {
			return nil, err
		}
		if len(page.GetEvents()) == 0 {
			return events, nil
		}
		events = append(events, page.GetEvents()...)
	}
}

// unhealthyResource names a resource whose problems a support bundle explains. It holds the
// reference to send in the Why RPC and the name to display.
type unhealthyResource struct{ resource, name string }

// maxExplained limits how many unhealthy resources a support bundle explains.
const maxExplained = 200

// explainUnhealthyResources returns the output of `cairn why` for each unhealthy resource. The
// error names what could not be listed or explained.
func (r *runner) explainUnhealthyResources(ctx context.Context) ([]byte, error) {
	all, problem := r.listUnhealthyResources(ctx)
	if more := len(all) - maxExplained; more > 0 {
		all, problem = all[:maxExplained], fmt.Errorf("%d more are not healthy", more)
	}
	texts, failures := make([]bytes.Buffer, len(all)), make([]error, len(all))
	var calls errgroup.Group
	calls.SetLimit(16)
	for i, one := range all {
		calls.Go(func() error {
			resp, err := r.Why(ctx, &pb.WhyRequest{Resource: one.resource})
			if err != nil {
				failures[i] = fmt.Errorf("%s: %w", one.name, err)
				return nil // Still explain the other resources.
			}
			resp.Summary = support.RedactText(resp.GetSummary())
			for _, line := range resp.GetLines() {
				line.Text = support.RedactText(line.GetText())
			}
			fmt.Fprintf(&texts[i], "== %s\n", one.name)
			newWhyCommandOutput(one.resource, resp).text(&texts[i], printer{headers: true})
			return nil
		})
	}
	_ = calls.Wait() // The goroutines store their errors in the failures slice and always return nil.
	var out bytes.Buffer
	for i := range all {
		out.Write(texts[i].Bytes())
		if problem == nil {
			problem = failures[i]
		}
	}
	if len(all) == 0 && problem == nil {
		out.WriteString("everything is healthy\n")
	}
	return out.Bytes(), problem
}

func (r *runner) listUnhealthyResources(ctx context.Context) (all []unhealthyResource, problem error) {
	down := map[string]bool{}
	nodes, nodesErr := listWithStaleFallback(ctx, r.listNodesInScope)
	for _, n := range nodes {
		if n.GetState() != string(cairn.NodeUp) {
			down[n.GetName()] = true
			all = append(all, unhealthyResource{"node/" + n.GetName(), "node/" + n.GetName()})
		}
	}
	// Use stale reads: without a quorum, each consistent read would wait for another timeout.
	read := &pb.Read{Stale: true}
	pools, poolsErr := listInPermittedProjects(ctx, read, r.listPoolsInScope)
	for _, p := range pools {
		if p.GetFault() != nil {
			all = append(all, unhealthyResource{"pool/" + p.GetName(), "pool/" + p.GetName()})
		}
	}
	shares, sharesErr := listInPermittedProjects(ctx, read, r.listSharesInScope)
	for _, s := range shares {
		if !isShareHealthy(s, down) {
			ref := shareRef(s)
			all = append(all, unhealthyResource{"share/" + s.GetId(), ref + " of project " + s.GetProject()})
		}
	}
	for _, err := range []error{nodesErr, poolsErr, sharesErr} {
		if err != nil {
			return all, err
		}
	}
	return all, nil
}

// isShareHealthy reports whether a share is available, all its replicas are up and in sync, and its
// share server, last task and move have no fault.
func isShareHealthy(s *pb.Share, down map[string]bool) bool {
	for _, r := range s.GetReplicas() {
		if down[r.GetNode()] || r.GetFault() != nil || !r.GetSettled() || r.GetState() == string(cairn.ReplicaOutOfSync) {
			return false
		}
	}
	for _, c := range s.GetConditions() {
		if c.GetReason() == string(cairn.ReasonServerFault) {
			return false
		}
	}
	return s.GetStatus() == string(cairn.StatusAvailable) && s.GetFault() == nil && s.GetTask().GetFault() == nil && s.GetMove().GetFault() == nil
}
