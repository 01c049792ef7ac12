package virtual

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// settleTime is when clients must be served, the faults be named, and the roles have stopped
	// changing. It allows for a disk that hangs, a promotion that times out, and a rebuild.
	settleTime = scale * 2 * time.Minute
	// All that must then hold for longStayTime, which exceeds the five minutes of the policy's budget.
	// That takes five times the processor time of the rest. So stayTime, in which a rebuild starts and
	// ends, suffices if the budget cannot be what keeps a role in place.
	stayTime, longStayTime = scale * 25 * time.Second, scale * 315 * time.Second

	maxPairRoleChanges = 3
	pairWriteInterval  = scale * 5 * time.Second
	pairPollInterval   = scale * time.Second
)

// pairWatch checks a cluster with two faults. It derives what it expects from the faults alone:
//
//   - a share is served if one of its original replicas could serve, and a volume loses no write;
//   - a share changes its role at most three times, and then stays;
//   - health names both faults, and no healthy part.
type pairWatch struct {
	*pairCase
	observer *fsm.Machine // of n1, which has no fault
	began    time.Time

	mu        sync.Mutex
	active    map[cairn.ShareID]cairn.ReplicaID
	changes   map[cairn.ShareID]int
	problems  map[string]problem // by subject
	disturbed time.Time          // when a problem was last seen
	blamed    map[string]string  // the conditions of healthy parts
}

type problem struct {
	text string
	at   time.Time
}

// start waits until all is well, and then starts the clients.
func (w *pairWatch) start() bool {
	w.observer = w.machines[0].process.member.Machine()
	w.active, w.changes, w.problems, w.blamed = map[cairn.ShareID]cairn.ReplicaID{}, map[cairn.ShareID]int{}, map[string]problem{}, map[string]string{}
	var clients []*pairClient
	for _, s := range pairShares {
		clients = append(clients, &pairClient{pairWatch: w, share: s})
	}
	isReady := func() bool {
		v := w.observer.View()
		for range v.Conditions() {
			return false
		}
		return !slices.ContainsFunc(clients, func(c *pairClient) bool { return !isInSync(v, c.share.id) || c.write() != nil })
	}
	if !w.waitFor("all shares are served and in sync", scale*time.Minute, isReady) {
		return false
	}
	time.Sleep(scale * 3 * time.Second) // The check of a port counts only peers that have reached it once.
	w.began, w.disturbed = time.Now(), time.Now()
	w.countRoleChanges(nil)
	for _, c := range clients {
		w.running.Go(c.run)
	}
	unsubscribe := w.observer.Subscribe(w.countRoleChanges)
	w.running.Go(func() { <-w.ctx.Done(); unsubscribe() })
	return true
}

func isInSync(v *fsm.View, id cairn.ShareID) bool {
	return v.Share(id) != nil && !slices.ContainsFunc(slices.Collect(v.ReplicasOf(id)), func(r *cairn.Replica) bool {
		return !r.Settled() || r.Role == cairn.RoleStandby && !hasCaughtUp(v, r)
	})
}

// run watches until nothing has happened for a while, or something has after settleTime.
func (w *pairWatch) run() {
	for isOver := false; !isOver; {
		time.Sleep(pairPollInterval)
		for _, m := range w.runningMachines() {
			if m.process.failed.Load() { // A service manager restarts it.
				w.killProcess(m, false)
				w.startMachine(m)
			}
		}
		w.checkHealth()
		w.mu.Lock()
		quiet := time.Since(w.disturbed)
		isOver = quiet > stayTime && !w.outlastsBudget || quiet > longStayTime || w.disturbed.Sub(w.began) > settleTime+3*pairWriteInterval
		w.mu.Unlock()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	texts := w.history.takeViolations()
	for subject, p := range w.problems {
		if p.at.Sub(w.began) > settleTime {
			texts = append(texts, subject+": "+p.text)
		}
	}
	for id, n := range w.changes {
		if n > maxPairRoleChanges {
			texts = append(texts, fmt.Sprintf("roles: %s: has changed its role %d times", id, n))
		}
	}
	for part, message := range w.blamed {
		texts = append(texts, "blamed: "+part+": "+message)
	}
	for _, text := range slices.Sorted(slices.Values(texts)) {
		w.findings = append(w.findings, finding{text: text})
	}
	if len(w.findings) > 0 {
		w.findings[len(w.findings)-1].state = w.describeFaults() + describeHistory(w.observer.View(), w.began)
	}
	w.t.Logf("%ssettled after %s; watched for %s; most changes of role: %d", w.describeFaults(), (w.disturbed.Sub(w.began) / scale).Round(time.Second),
		(time.Since(w.began) / scale).Round(time.Second), slices.Max(append(slices.Collect(maps.Values(w.changes)), 0)))
}

func (w *pairWatch) describeFaults() (text string) {
	for _, f := range w.faults {
		text += fmt.Sprintf("%s on %s; ", f.name, f.node)
	}
	return text
}

// record notes something that must not happen after settleTime.
func (w *pairWatch) record(subject, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.disturbed, w.problems[subject] = time.Now(), problem{fmt.Sprintf(format, args...), time.Now()}
}

// countRoleChanges runs while n1 applies the log, so it misses no change.
func (w *pairWatch) countRoleChanges([]fsm.Change) {
	v := w.observer.View()
	for _, s := range pairShares {
		w.mu.Lock()
		old, active := w.active[s.id], v.Share(s.id).Active
		hasChanged := old != "" && old != active
		node := v.Node(v.Replica(active).Node).Name
		// A drain may first choose a node whose fault is still unknown, and then needs one more change.
		endsDrain := w.situation == drain && old == cairn.ReplicaID(s.id)+"-"+drainedNode && node != firstVictim && node != secondVictim
		if w.active[s.id] = active; hasChanged && !endsDrain {
			w.changes[s.id]++
		}
		w.outlastsBudget = w.outlastsBudget || w.changes[s.id] >= maxPairRoleChanges || hasFailedPromotion(v.Task(s.id))
		w.mu.Unlock()
		if hasChanged {
			w.record("roles: "+string(s.id), "has changed its role after %s", (time.Since(w.began) / scale).Round(time.Second))
		}
	}
}

// couldServe reports whether the faults leave clients a way to one of the share's original replicas.
func (w *pairWatch) couldServe(s pairShare) bool {
	return slices.ContainsFunc(s.nodes, func(node string) bool {
		return !slices.ContainsFunc(w.faults, func(f injectedFault) bool { return f.node == node && !f.canServe })
	})
}

// checkHealth looks at the conditions of nodes, pools and links. Those of shares do not count, because
// they end with a rebuild while the part is still broken.
func (w *pairWatch) checkHealth() {
	isNamed := make([]bool, len(w.faults))
	for c := range w.observer.View().Conditions() {
		nodes := w.nodesOf(c)
		isExplained := nodes == nil
		for i, f := range w.faults {
			isNamed[i] = isNamed[i] || slices.Contains(nodes, f.node) && slices.Contains(f.reasons, c.Reason)
			isExplained = isExplained || slices.Contains(nodes, f.node) && f.explains(c)
		}
		if !isExplained {
			w.mu.Lock()
			w.blamed[fmt.Sprint(strings.Join(nodes, " "), " ", c.Reason)] = c.Message
			w.mu.Unlock()
		}
	}
	for i, f := range w.faults {
		if !isNamed[i] {
			w.record("not named: "+f.name+" on "+f.node, "no condition has one of the reasons %s", f.reasons)
		}
	}
}

// nodesOf returns the nodes that a condition of a node, pool or link names.
func (w *pairWatch) nodesOf(c cairn.Condition) (names []string) {
	v := w.observer.View()
	switch {
	case c.Resource.Kind == cairn.KindNode:
		return []string{c.Resource.Name}
	case c.Resource.Kind == cairn.KindPool:
		return []string{v.Node(v.Pool(cairn.PoolID(c.Resource.ID)).Node).Name}
	case c.Reason == cairn.ReasonLinkBroken:
		for _, m := range w.machines {
			if strings.Contains(c.Message, m.name) {
				names = append(names, m.name)
			}
		}
	}
	return names
}

// pairClient writes to one share.
type pairClient struct {
	*pairWatch
	share                 pairShare
	written, acknowledged uint64 // counters that it has written to a volume
}

// run tolerates a single failure, because a sync point rejects writes for a moment.
func (c *pairClient) run() {
	for hasFailed, interval := false, pairPollInterval; c.sleep(interval); {
		start, err := time.Now(), c.write()
		if interval = pairWriteInterval; err != nil && c.couldServe(c.share) {
			if interval = pairPollInterval; hasFailed || time.Since(start) > pairPollInterval {
				c.record("not served: "+string(c.share.id), "%v", err)
			}
		}
		hasFailed = err != nil
	}
}

func (c *pairClient) write() error {
	for _, p := range c.servingProcesses() {
		if !c.share.isVolume {
			if p.exporter.write(c.share.id, "line", func(drivers.ExportSpec) {}) == nil {
				return nil
			}
		} else if conn := p.openVolume(c.share.id); conn != nil {
			defer conn.Close()
			return c.incrementCounter(conn)
		}
	}
	return errNotExported
}

// incrementCounter writes a whole block, so that it notices a link that drops large frames.
func (c *pairClient) incrementCounter(conn *nbdConn) error {
	block := make([]byte, blockSize)
	if err := conn.roundTrip(nbdclient.Request{Command: nbdclient.Read}, block); err != nil {
		return err
	}
	if n := binary.BigEndian.Uint64(block); n < c.acknowledged || n > c.written {
		c.history.addViolation("wrong data: %s: %s returns counter %d, but %d was acknowledged", c.share.id, conn.server.name, n, c.acknowledged)
	}
	c.written++
	binary.BigEndian.PutUint64(block, c.written)
	if err := conn.roundTrip(nbdclient.Request{Command: nbdclient.Write}, block); err != nil {
		return err
	}
	c.acknowledged = c.written
	return nil
}

func hasFailedPromotion(t *cairn.Task) bool {
	return t != nil && t.Kind == cairn.TaskPromote && !t.Running() && t.State != cairn.TaskSucceeded
}
