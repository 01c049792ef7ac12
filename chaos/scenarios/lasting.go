package scenarios

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/internal/lasting"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/traffic"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// LastingCase selects a fault that does not end, and the role of the node that gets it.
type LastingCase struct{ Fault, Target string }

const (
	// LastingNodes is enough for three zones, and for a rebuild after each of two faults.
	LastingNodes = 6
	lastingZones = 3
	// nodesForSecondFault is the size of a cluster that has a majority without two nodes.
	nodesForSecondFault = 5
)

// LastingTargets returns the values of LastingCase.Target.
func LastingTargets() []string { return lasting.Targets() }

// LastingFaults returns the values of LastingCase.Fault that suit the protocols. Without protocols,
// it returns all.
func LastingFaults(protocols ...string) (names []string) {
	unsuitable := fault.NeedsNFS | fault.NeedsTools
	if len(protocols) == 0 {
		unsuitable = 0
	} else if slices.Contains(protocols, string(cairn.ProtocolNFS)) {
		unsuitable = fault.NeedsMirrors | fault.NeedsDirectories
	} else if slices.Contains(protocols, SynchronousNFS) {
		if unsuitable = fault.NeedsBtrfs | fault.NeedsTools; !slices.Contains(protocols, SynchronousNBD) {
			unsuitable |= fault.NeedsVolume
		}
	}
	for _, f := range fault.Lasting(nil) {
		if f.Needs&unsuitable == 0 {
			names = append(names, f.Name)
		}
	}
	return names
}

func findLastingFault(name string, peers []*local.Server) fault.Fault {
	all := fault.Lasting(peers)
	return all[slices.IndexFunc(all, func(f fault.Fault) bool { return f.Name == name })]
}

// canInject reports whether this machine supports a lasting fault. If not, the result says why.
func (r *run) canInject(name string) bool {
	lacks := r.world.Lacks(findLastingFault(name, nil))
	if lacks != 0 {
		r.result.Cannot = append(r.result.Cannot, name+": needs "+lacks.String())
	}
	return lacks == 0
}

// watchedShares returns the shares with mirrors, or else the last share, and then an asynchronous
// one. The replicas of the first define the roles.
func (r *run) watchedShares() []*traffic.Share {
	all := r.traffic.Shares()
	if mirrored := r.sharesWithMirrors(); len(mirrored) > 0 {
		return append(mirrored, all[0])
	}
	return slices.Compact([]*traffic.Share{all[len(all)-1], all[0]})
}

// prepareLastingFault gives the nodes their roles, and creates the clients that the checks watch.
func (r *run) prepareLastingFault(ctx context.Context) (*lasting.Cluster, error) {
	checks := &lasting.Cluster{
		API: r.world.API, Nodes: r.Nodes, Scale: 1, Deadline: r.Duration, Replicas: map[string]int{}, Clients: map[string]func(context.Context) error{},
	}
	for _, share := range r.watchedShares() {
		probe, err := r.traffic.NewProbe(ctx, share, lasting.MaxOverlap)
		if err != nil {
			return nil, err
		}
		checks.Replicas[share.ID], checks.Clients[share.Name] = r.replicaCount(), probe
	}
	if r.hasPrograms {
		if err := r.startPrograms(ctx, checks); err != nil {
			return nil, err
		}
	}
	watched := slices.Sorted(maps.Keys(checks.Replicas))
	for _, id := range watched {
		response, err := r.world.API.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		if err == nil {
			_, err = r.world.Cluster.Run(ctx, "type", "set", response.GetShare().GetType(), "--spec", "rebuild_after="+lasting.RebuildAfter.String())
		}
		if err != nil {
			return nil, fmt.Errorf("type of share %s: %w", id, err)
		}
	}
	return checks, local.Await(ctx, "the roles of the nodes", func(ctx context.Context) (bool, error) { return r.assignRoles(ctx, watched) })
}

// assignRoles takes one step towards a node that serves all watched shares, and that is the leader
// only if the target says so. It reports whether that is reached.
func (r *run) assignRoles(ctx context.Context, watched []string) (bool, error) {
	roles, voters, err := r.findRoles(ctx)
	if err != nil {
		return false, err
	}
	api, shouldLead := r.world.API, r.Lasting.Target == lasting.LeadingPrimary
	switch {
	case shouldLead && !slices.Contains(voters, roles.Primary):
		_, err = api.Replicas().PromoteShare(ctx, &pb.PromoteShareRequest{Share: r.watchedShares()[0].ID})
		return false, err
	case shouldLead && roles.Leader != roles.Primary:
		_, err = api.Cluster().TransferLeadership(ctx, &pb.TransferLeadershipRequest{Node: roles.Primary})
		return false, err
	case !shouldLead && roles.Leader == roles.Primary:
		_, err = api.Cluster().TransferLeadership(ctx, &pb.TransferLeadershipRequest{})
		return false, err
	}
	for _, id := range watched {
		response, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		if err != nil {
			return false, err
		}
		replicas := response.GetShare().GetReplicas()
		switch i := slices.IndexFunc(replicas, func(r *pb.Replica) bool { return r.GetNode() == roles.Primary }); {
		case len(replicas) != r.replicaCount() || response.GetShare().GetHealth() != string(cairn.HealthHealthy):
			return false, fmt.Errorf("%s has %d replicas and is %s", response.GetShare().GetName(), len(replicas), response.GetShare().GetHealth())
		case i < 0:
			_, err = r.world.Cluster.Run(ctx, "share", "move", id, "--to", roles.Primary+"/data")
			return false, err
		case i > 0:
			_, err = api.Replicas().PromoteShare(ctx, &pb.PromoteShareRequest{Share: id, Replica: replicas[i].GetId()})
			return false, err
		}
		if err := r.world.Cluster.AwaitServed(ctx, id); err != nil {
			return false, err
		}
	}
	return true, nil
}

func (r *run) findRoles(ctx context.Context) (roles lasting.Roles, voters []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	share, err := r.world.API.Shares().GetShare(ctx, &pb.GetShareRequest{Share: r.watchedShares()[0].ID})
	if err != nil {
		return roles, nil, err
	}
	status, err := r.world.API.Cluster().GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
	if err != nil {
		return roles, nil, err
	}
	roles = lasting.Roles{Leader: status.GetLeader(), Zones: map[string]string{}}
	for _, replica := range share.GetShare().GetReplicas() {
		if replica.GetState() == string(cairn.RoleActive) {
			roles.Primary = replica.GetNode()
		} else {
			roles.Mirrors = append(roles.Mirrors, replica.GetNode())
		}
	}
	for _, s := range r.world.Cluster.Servers() {
		roles.Zones[s.Name] = s.Zone()
	}
	if roles.Leader == "" || roles.Primary == "" || len(roles.Mirrors) == 0 {
		err = fmt.Errorf("roles: incomplete: %+v", roles)
	}
	return roles, local.Voters(status), err
}

// runLastingFaults starts the fault, and a second one if the cluster has passed the checks. It then
// repairs both, because the safety checks read all disks.
func (r *run) runLastingFaults(ctx context.Context, checks *lasting.Cluster) (err error) {
	var ends []func() error
	defer func() {
		for _, end := range ends {
			err = errors.Join(err, end())
		}
		if r.hasPrograms {
			r.stopPrograms(ctx)
		}
	}()
	cases := []LastingCase{r.Lasting}
	if second := lasting.SecondFault(r.Lasting.Fault); r.Nodes < nodesForSecondFault {
		r.result.Cannot = append(r.result.Cannot, fmt.Sprintf("a second fault: needs %d nodes", nodesForSecondFault))
	} else if r.canInject(second) {
		cases = append(cases, LastingCase{second, lasting.Primary})
	}
	for i, c := range cases {
		var roles lasting.Roles
		if err := r.retryUntilConvergenceTimeout(ctx, "the roles of the nodes", func(ctx context.Context) (err error) {
			roles, _, err = r.findRoles(ctx)
			return err
		}); err != nil {
			return err
		}
		described := roles.Describe(c.Fault, c.Target)
		step := Step{At: r.traffic.Now(), Fault: findLastingFault(c.Fault, r.serversNamed(described.Peers)), Victim: Victim{Role: c.Target}, Seed: r.Seed}
		watch := checks.Watch
		if c.Fault == fault.NFSRestart && !r.hasMirroredShare { // That share's clients have handles.
			watch = r.withHandleCheck(watch)
		}
		if r.hasPrograms {
			watch = r.withProgramPauses(watch)
		}
		outcome, err := watch(ctx, described, func() error {
			for _, victim := range r.serversNamed(described.Victims) {
				end, err := r.injectFault(ctx, step, victim)
				if ends = append(ends, end); err != nil {
					return fmt.Errorf("%s of %s: %w", c.Fault, victim.Name, err)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		step.Hold = r.traffic.Now() - step.At
		r.result.Plan = append(r.result.Plan, step)
		if outcome.Condition != "" {
			r.logf("status: %s", outcome.Condition)
		}
		r.recordAnomaly("fault %d, %s of the %s (%s): %s", i+1, c.Fault, c.Target, strings.Join(described.Victims, ", "), outcome)
		if r.duringFaults = append(r.duringFaults, outcome.Verdicts...); len(outcome.Violations()) > 0 {
			break
		}
	}
	return nil
}

func (r *run) serversNamed(names []string) (servers []*local.Server) {
	for _, name := range names {
		servers = append(servers, r.world.Cluster.Server(name))
	}
	return servers
}
