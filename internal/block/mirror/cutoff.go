package mirror

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// This file lets a primary that reaches none of its mirrors give up its role.

const (
	// cutOffTimeouts is the multiple of Config.Timeout for which all probes must fail. It is longer
	// than the cluster takes to notice that the mirrors' nodes are down.
	cutOffTimeouts = 4
	// probeSize is larger than a jumbo frame.
	probeSize = 12 << 10
)

var errCutOff = errors.New("the primary reaches none of its mirrors")

// successors returns the replicas that could serve the volume without the primary. One broken link
// blames neither of its ends, so that takes at least two other replicas.
func (s *Set) successors() (ids []cairn.ReplicaID) {
	ready := s.readyMirrors()
	if len(ready) < max(2, s.MinCopies) {
		return nil
	}
	for _, p := range ready {
		if p.IsMember || p.IsEligible {
			ids = append(ids, p.Replica)
		}
	}
	return ids
}

func (s *Set) readyMirrors() []Peer {
	return slices.DeleteFunc(slices.Clone(s.Peers), func(p Peer) bool { return !p.IsReady || p.IsAsync })
}

// probeIfStalled runs before an ejection, because a member can take over sooner than an ejected
// mirror. A refused connection is no reason to delay the ejection: the mirror has probably stopped.
func (p *Primary) probeIfStalled() {
	if p.isStalled.Swap(false) {
		p.stopIfCutOff(func(err error) bool { return errors.Is(err, cairn.ErrTimeout) })
	}
}

// probeWhileHostsWait notices that the primary is cut off after its mirrors have been ejected.
func (p *Primary) probeWhileHostsWait() {
	hostsWait := func() bool { return p.members < p.set.MinCopies && len(p.set.successors()) > 0 }
	for p.await(p.ctx, hostsWait) && sleep(p.ctx, 3*p.r.cfg.Timeout) {
		p.stopIfCutOff(func(err error) bool { return err != nil })
	}
}

// stopIfCutOff ends the term if the primary reaches the cluster, but no mirror whose node is up.
// The next term then hands over. It returns as soon as one mirror responds.
func (p *Primary) stopIfCutOff(isUnreachable func(probeErr error) bool) {
	timeout, received := p.r.cfg.Timeout, p.received.Load()
	isCutOff := func(timeout time.Duration) bool {
		return p.allProbesFail(timeout, isUnreachable) && p.received.Load() == received
	}
	if !isCutOff(timeout) || !p.refreshSet() {
		return
	}
	for end := time.Now().Add(cutOffTimeouts * timeout); time.Now().Before(end); {
		if !sleep(p.ctx, timeout/4) || !isCutOff(2*timeout) {
			return
		}
	}
	if p.refreshSet() && p.mirrorsToProbe() != nil {
		p.r.recordCutOff()
		p.stop(errCutOff)
	}
}

// refreshSet reports whether the cluster responds. A primary that is cut off from it too has only
// old news of its mirrors, and leaves the failover to the leader.
func (p *Primary) refreshSet() bool {
	set, err := p.cluster.Change(p.ctx, Change{}) // The cluster rejects version 0, and returns the set.
	if err == nil {
		p.Update(set)
	}
	return err == nil
}

// mirrorsToProbe returns nil if no mirror could take over, or if one has confirmed all requests.
func (p *Primary) mirrorsToProbe() []Peer {
	p.mu.Lock()
	set := p.set
	isConfirmed := slices.ContainsFunc(p.links, func(l *link) bool { return !l.isBroken && l.isEqual() && l.applied == p.seq })
	p.mu.Unlock()
	if isConfirmed || p.cluster.ChooseSuccessor(set.successors(), true) == "" {
		return nil
	}
	return set.readyMirrors()
}

func (p *Primary) allProbesFail(timeout time.Duration, isUnreachable func(error) bool) bool {
	peers := p.mirrorsToProbe()
	ctx, responded := context.WithCancel(p.ctx)
	defer responded()
	var probes sync.WaitGroup
	for _, peer := range peers {
		probes.Go(func() {
			if !isUnreachable(probe(ctx, p.cluster, peer, timeout)) {
				responded()
			}
		})
	}
	probes.Wait()
	return len(peers) > 0 && ctx.Err() == nil
}

// probe returns nil if a large message reaches a peer's node. The greeting names no replica, so a
// node of any release rejects it without using a disk or ending a session.
func probe(ctx context.Context, cluster Cluster, peer Peer, timeout time.Duration) error {
	s, err := openStream(ctx, cluster, peer, hello{Padding: strings.Repeat(" ", probeSize)}, timeout)
	if err == nil {
		s.conn.Close()
	} else if _, isRejected := errors.AsType[mirrorError](err); isRejected {
		return nil
	}
	return err
}

func (r *Replica) recordCutOff() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cutOffAt = time.Now()
}

// handOverIfCutOff returns nil unless the previous term has just ended in stopIfCutOff.
func (t *takeover) handOverIfCutOff(ctx context.Context) error {
	t.mu.Lock()
	isCutOff := !t.cutOffAt.IsZero() && time.Since(t.cutOffAt) < patientTimeouts*t.cfg.Timeout
	t.mu.Unlock()
	if !isCutOff {
		return nil
	}
	to := t.cluster.ChooseSuccessor(t.set.successors(), true)
	if to == "" {
		return nil
	}
	err := t.handOver(ctx, to, errCutOff.Error())
	// The node may see the new roles, and end this term, before the response arrives.
	if errors.Is(err, ErrHandedOver) || ctx.Err() != nil {
		t.mu.Lock()
		t.cutOffAt = time.Time{}
		t.mu.Unlock()
	}
	return err
}
