package virtual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/sitefault"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	// After each step, all goals must hold within siteSettleTime, and then for siteStayTime. That is
	// longer than the leader takes to judge a link, and to step down twice.
	siteSettleTime, siteStayTime = scale * 45 * time.Second, scale * 12 * time.Second
	// Health names a repaired link of a site with a cable until it has worked for linkProbation.
	linkProbation    = scale * 2 * time.Minute
	sitePollInterval = scale * 500 * time.Millisecond
	// maxSiteRoleChanges allows a step a failover, a handover to better data, and a return.
	maxSiteRoleChanges = 3
)

// TestTwoServers lets each part of a site fail and return, and each pair of parts in both orders.
// siteCase has the checks. It runs a sample, or all cases if CAIRN_LASTING is set.
func TestTwoServers(t *testing.T) {
	sample := []string{"lan/n1-n2/alone", "lan/n2+n1/first-returns"}
	m, pauses := newMatrix(t), &sitePauses{longest: map[sitefault.Goal]time.Duration{}}
	t.Cleanup(func() { t.Log(pauses) })
	for i, steps := range testshard.Select(t, sitefault.Cases(sitefault.FirstReturns, sitefault.SecondReturns, sitefault.Hurried)) {
		c := &siteCase{Case: steps, pauses: pauses}
		c.parts.HasCable = c.HasCable
		if os.Getenv("CAIRN_LASTING") == "" && !slices.Contains(sample, c.Name) {
			continue
		}
		t.Run(c.Name, func(t *testing.T) {
			replay.Parallel(t)
			dir, seed := newScratchDir(t), uint64(m.seed*1000+i)
			replay.Test(t, seed, func(t *testing.T) { c.run(newSimulatedCluster(t, seed, dir), dir) })
			for _, f := range c.findings {
				m.report(t, f.text, f.state)
			}
			m.cases.Add(1)
		})
	}
}

// siteCase toggles parts of a site. After each step it checks that:
//
//   - no client reads a counter that is older than an acknowledged one;
//   - a share is served if a server with its current data has a majority, and there if it has a port;
//   - a share has two copies if the servers are connected, and health says so if it has one;
//   - no server reports good health while a part has failed, and both do afterwards;
//   - the leader and the roles stay.
type siteCase struct {
	site
	sitefault.Case
	step   int // the index of the last of Steps that was taken
	pauses *sitePauses
}

func (c *siteCase) run(w *world, dir string) {
	defer w.shutDown()
	if !c.setUp(w, dir) {
		return
	}
	defer c.stopUsers()
	for _, share := range c.shares {
		for i := range sitefault.Servers() {
			c.running.Go(func() { share.runClient(i) })
		}
	}
	if !c.waitFor("the site is healthy", scale*time.Minute, func() bool { return c.checkGoals() == nil }) {
		return
	}
	// The timers of the nodes started together, so the fault needs a random phase.
	time.Sleep(scale*4*time.Second + c.randomDuration(scale*time.Second))
	if len(c.Steps) == 2 { // The load would not outlast the first fault of a pair.
		if !c.loadPools() {
			return
		}
		time.Sleep(siteWriteInterval) // The mirrors report the load with their next responses.
	}
	began := time.Now()
	for i, part := range c.Steps {
		for _, share := range c.shares {
			share.takePause()
		}
		c.step = i
		if c.toggle(part); c.IsHurried && i%2 == 0 {
			time.Sleep(c.randomDuration(scale * 4 * time.Second))
			continue
		}
		problems := c.watchStep()
		if i == 0 {
			problems = append(problems, c.checkPauses(part)...)
		}
		if problems = append(problems, c.history.takeViolations()...); len(problems) > 0 {
			for _, text := range problems {
				c.findings = append(c.findings, finding{text: fmt.Sprintf("step %d, without %v: %s", i+1, c.parts.Failed, text)})
			}
			c.findings[len(c.findings)-1].state = c.describe(began)
			return
		}
	}
	c.stopUsers()
	c.checkReplicasAreEqual()
}

func (c *siteCase) describe(since time.Time) string {
	text := fmt.Sprintf("the first fault started at %s\n%s\n", since.Sub(c.began), strings.Join(c.trace, "\n"))
	if v := c.newestView(); v != nil {
		text += describeHistory(v, since)
	}
	return text
}

// watchStep returns the goals that the site misses after a step.
func (c *siteCase) watchStep() (problems []string) {
	began, disturbed, limit := time.Now(), time.Now(), siteSettleTime
	term, servers, changes := uint64(0), map[cairn.ShareID]string{}, map[cairn.ShareID]int{}
	for time.Since(disturbed) < siteStayTime {
		time.Sleep(sitePollInterval)
		if c.step > 0 {
			c.reattachFencedHosts()
		}
		err := c.checkGoals()
		if p := c.findLeader(); p != nil && p.member.Status().Term != term {
			if term != 0 {
				err = cmp.Or(err, fmt.Errorf("leader: has changed again, to %s", p.name))
			}
			term = p.member.Status().Term
		}
		for _, share := range c.shares {
			if old, now := servers[share.id], share.currentServer(); now != "" && now != old {
				if servers[share.id] = now; old != "" {
					changes[share.id]++
					err = cmp.Or(err, fmt.Errorf("roles: %s: has moved again, to %s", share.id, now))
				}
			}
		}
		if errors.Is(err, errProbation) && time.Since(began) < linkProbation {
			// Nothing else is wrong, and the clients keep checking their data.
			time.Sleep(siteStayTime / 2)
			disturbed, limit = time.Now(), linkProbation+siteSettleTime
		} else if err != nil {
			if disturbed = time.Now(); disturbed.Sub(began) > limit {
				return strings.Split(err.Error(), "\n")
			}
		}
	}
	var roles []string
	for _, share := range c.shares {
		if changes[share.id] > maxSiteRoleChanges {
			problems = append(problems, fmt.Sprintf("roles: %s: has moved %d times", share.id, changes[share.id]))
		}
		roles = append(roles, fmt.Sprintf("%s on %s", share.id, cmp.Or(share.currentServer(), "none")))
	}
	c.t.Logf("without %v: settled after %s; %s", c.parts.Failed, unscaled(disturbed.Sub(began)), strings.Join(roles, ", "))
	return problems
}

// reattachFencedHosts does what an operator must after the only current copy has lost its power.
func (c *siteCase) reattachFencedHosts() {
	p := c.findLeader()
	if p == nil || !slices.ContainsFunc(c.machines[:2], func(m *machine) bool { return m.boots > 0 }) {
		return
	}
	for _, share := range c.shares {
		if v := p.member.View(); v.Share(share.id) != nil && len(v.Share(share.id).FencedHosts) > 0 {
			ctx, cancel := context.WithTimeout(c.ctx, sitePollInterval)
			result, err := p.member.Apply(ctx, c.newCommandMeta(), c.newAttachCommand(share.id))
			cancel()
			c.logEvent("attach", "the fenced host of %s is attached again: %v %v", share.id, err, result.Err)
		}
	}
}

var errProbation = errors.New("health: still names a link that is repaired")

// checkGoals returns errProbation only if all other goals hold.
func (c *siteCase) checkGoals() error {
	var errs []error
	var probation error
	reports := map[string]*pb.GetHealthResponse{}
	for _, m := range c.machines[:2] {
		if m.process == nil {
			continue
		}
		response, err := m.process.frontEnds().native.Invoke(c.ctx, server.Principal{User: trialUser, FrontEnd: "test"},
			pb.ClusterService_GetHealth_FullMethodName, &pb.GetHealthRequest{})
		if err != nil {
			// A node that has restarted without a leader does not know the user yet.
			if m.process.member.Status().Leader != "" || len(c.parts.Failed) == 0 {
				errs = append(errs, fmt.Errorf("health: %s: %w", m.name, err))
			}
			continue
		}
		report := response.(*pb.GetHealthResponse)
		isOther := func(c *pb.Condition) bool {
			return c.GetReason() != string(cairn.ReasonLinkBroken) && c.GetReason() != string(cairn.ReasonNodeUnreachable)
		}
		switch reports[m.name] = report; {
		case (report.GetHealth() == string(cairn.HealthHealthy)) == (len(c.parts.Failed) == 0):
		case c.HasCable && len(c.parts.Failed) == 0 && !slices.ContainsFunc(report.GetConditions(), isOther):
			probation = fmt.Errorf("%w: %v", errProbation, report.GetConditions())
		default:
			errs = append(errs, fmt.Errorf("health: %s reports %s %v", m.name, report.GetHealth(), report.GetConditions()))
		}
	}
	if v := c.newestView(); v != nil {
		for _, share := range c.shares {
			errs = append(errs, c.checkShare(v, share, reports))
		}
	}
	return cmp.Or(errors.Join(errs...), probation)
}

func (c *siteCase) checkShare(v *fsm.View, share *siteShare, reports map[string]*pb.GetHealthResponse) error {
	t, set, current := &c.parts, v.MirrorSet(share.id), share.currentServer()
	if set == nil {
		return nil // The only running machines have just started, and have no majority.
	}
	// The cluster's opinion of a copy counts only where another fault may have left it behind.
	able := t.AbleServers(func(node string) bool { return c.step == 0 || slices.Contains(set.Members, share.replicaOn(node)) })
	isSingleCopy := func(c *pb.Condition) bool {
		return c.GetId() == string(share.id) && c.GetReason() == string(cairn.ReasonSingleCopy)
	}
	switch {
	case len(able) > 0 && !slices.Contains(able, current):
		return fmt.Errorf("not served: %s: is on %s, but %v could serve it", share.id, cmp.Or(current, "no server"), able)
	case t.AreServersConnected() && len(set.Members) != 2:
		return fmt.Errorf("not redundant: %s: has the members %v", share.id, set.Members)
	case current != "" && len(set.Members) == 1 && !slices.ContainsFunc(reports[current].GetConditions(), isSingleCopy):
		return fmt.Errorf("health: %s: has one copy, but %s reports %v", share.id, current, reports[current].GetConditions())
	}
	return nil
}

func (c *siteCase) checkReplicasAreEqual() {
	time.Sleep(scale * time.Second)
	v := c.newestView()
	for _, share := range c.shares {
		if !share.isVolume { // It takes long to read the holes of a share.
			continue
		}
		first, second := c.readLineSet(v.Replica(share.replicaOn("n1"))), c.readLineSet(v.Replica(share.replicaOn("n2")))
		if !maps.Equal(first, second) || len(first) == 0 {
			c.findings = append(c.findings, finding{text: fmt.Sprintf("wrong data: %s: its replicas have %v and %v", share.id, first, second)})
		}
	}
}

// writeLatency does not count as a pause.
const writeLatency = 10 * time.Millisecond

func (c *siteCase) checkPauses(part sitefault.Part) (problems []string) {
	for _, share := range c.shares {
		pause := unscaled(share.takePause())
		c.t.Logf("without %s: %s pauses for %s", part, share.id, pause)
		if goal, exists := c.parts.FindGoal(part, share.firstPrimary, share.isVolume); exists {
			if part == "n1" {
				goal.Event += ", and was the leader"
			}
			if c.pauses.record(goal, pause); pause > goal.Limit+writeLatency {
				problems = append(problems, fmt.Sprintf("pause: %s: %s, but the goal is %s if %s", share.id, pause, goal.Limit, goal.Event))
			}
		}
	}
	return problems
}

// sitePauses has the longest pauses of all cases.
type sitePauses struct {
	mu      sync.Mutex
	longest map[sitefault.Goal]time.Duration
}

func (p *sitePauses) record(goal sitefault.Goal, pause time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.longest[goal] = max(p.longest[goal], pause)
}

func (p *sitePauses) String() string {
	var rows []string
	for goal, pause := range p.longest {
		rows = append(rows, fmt.Sprintf("%s: %s (goal %s)", goal.Event, pause, goal.Limit))
	}
	return "longest pauses:\n" + strings.Join(slices.Sorted(slices.Values(rows)), "\n")
}
