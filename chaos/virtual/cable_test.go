package virtual

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
)

const cableSubnet = "10.9.0.0/24"

func isOnCable(address string) bool { return strings.HasPrefix(address, "10.9.0.") }

func (m *machine) listAddresses() ([]netip.Prefix, error) {
	all := []netip.Prefix{netip.MustParsePrefix(m.ip() + "/24")}
	if m.hasCable.Load() {
		all = append(all, netip.MustParsePrefix(fmt.Sprintf("10.9.0.%d/24", m.number)))
	}
	return all, nil
}

func (m *machine) listen(address string) (net.Listener, error) {
	return m.world.network.listen(m.name, address), nil
}

// connectCable makes a cable between two machines the second network, and waits until they use it.
func (w *world) connectCable(a, b *machine) bool {
	a.hasCable.Store(true)
	b.hasCable.Store(true)
	w.mustApply(&fsm.SetSecondNetwork{Subnet: cableSubnet})
	time.Sleep(scale * 5 * time.Second)
	return w.waitFor("the cable is in use", scale*time.Minute, func() bool { return w.cableBytes() > 0 && w.isHealthy() })
}

func (w *world) cableBytes() int {
	w.network.mu.Lock()
	defer w.network.mu.Unlock()
	return w.network.cableBytes
}

// cabledPair has a volume on n1 and n2, whose primary is on n1. n3 is not on their cable.
type cabledPair struct{ *world }

func withCabledPair(t *testing.T, name string, body func(cabledPair)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		dir := newScratchDir(t)
		synctest.Test(t, func(t *testing.T) {
			w := cabledPair{newSimulatedCluster(t, 1, dir)}
			w.diskFaultPercent, w.isFrugal = 0, true
			w.machines = []*machine{w.newMachine(1, dir), w.newMachine(2, dir), w.newMachine(3, dir)}
			defer w.shutDown()
			// The volume comes first, so its stream has to leave the first network.
			if w.bootstrapCluster() && w.createPair() && w.connectCable(w.machines[0], w.machines[1]) {
				w.expectMirrorOnCable(true)
				body(w)
			}
			w.reportViolations()
		})
	})
}

func (w cabledPair) createPair() bool {
	kind := cairn.NewMirroredType()
	kind.Name, kind.Clone, kind.Specs[cairn.SpecMinCopies] = "sync", false, "1"
	w.mustApply(&fsm.CreateType{Type: kind})
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: volumeID, Project: cairn.DefaultProject, Name: string(volumeID), Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind.Name, Size: volumeSize,
	}}
	for _, m := range w.machines[:2] {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID("volume-" + m.name), Pool: cairn.MakePoolID(m.process.self, "tank")})
	}
	w.mustApply(create)
	w.volume = &volumeHistory{}
	return w.waitFor("the volume serves its host", scale*time.Minute, func() bool { return w.isHealthy() && w.tryWriteAndRead() })
}

func (w cabledPair) view() *fsm.View { return w.machines[0].process.member.View() }

// rewrite writes the blocks of the records with their own contents, as one large request.
func (w cabledPair) rewrite() bool {
	p, isServed := w.findServingProcess(volumeID)
	if !isServed {
		return false
	}
	c := p.openVolume(volumeID)
	if c == nil {
		return false
	}
	defer c.Close()
	q, data := nbdclient.Request{Command: nbdclient.Read, Offset: recordsStart}, make([]byte, maxRecords*recordSize)
	if w.writeRecord(c) != nil || c.roundTrip(q, data) != nil {
		return false
	}
	q.Command = nbdclient.Write
	return c.roundTrip(q, data) == nil
}

// keepWriting returns the longest time between two acknowledgements, at the product's scale.
func (w cabledPair) keepWriting(d, interval time.Duration) (longest time.Duration) {
	last := time.Now()
	for end := last.Add(scale * d); time.Now().Before(end); time.Sleep(scale * interval) {
		if w.rewrite() {
			longest, last = max(longest, time.Since(last)), time.Now()
		}
	}
	return max(longest, time.Since(last))/scale - interval
}

func (w cabledPair) expectMirrorOnCable(want bool) {
	w.t.Helper()
	const writes = 10
	before := w.cableBytes()
	for range writes {
		w.waitFor("a write", scale*time.Minute, w.rewrite)
	}
	if bytes := w.cableBytes() - before; bytes > writes*maxRecords*recordSize != want {
		w.failWithTrace("the cable has carried %d bytes of %d writes; want the mirror there: %v", bytes, writes, want)
	}
}

func (w cabledPair) expectConditions(want string) {
	w.t.Helper()
	var messages []string
	for c := range w.view().Conditions() {
		if slices.Contains([]cairn.Reason{cairn.ReasonLinkBroken, cairn.ReasonNodeDown, cairn.ReasonNodeUnreachable}, c.Reason) {
			messages = append(messages, c.Message)
		}
	}
	if got := strings.Join(messages, "\n"); !strings.Contains(got, want) || want == "" && got != "" {
		w.failWithTrace("conditions %q, want %q", got, want)
	}
}

func TestEitherNetworkMayFail(t *testing.T) {
	const first, second = "first network between node n1 (10.0.0.1:7450) and n2 (10.0.0.2:7450) fails", "second network between node n1 (10.9.0.1:7450) and n2 (10.9.0.2:7450) fails"
	for _, c := range []struct {
		name, want         string
		fault              func(*network)
		losesCable, isMove bool
	}{
		{name: "cable", want: second, losesCable: true, fault: func(n *network) { n.isCableCut = true }},
		{name: "large packets on the cable", want: second, losesCable: true, fault: func(n *network) { n.isCableMTUSmall = true }},
		{name: "link between the servers", want: first, fault: cutLinks("n1", "n2")},
		{name: "switch", want: first, fault: func(n *network) { cutLinks("n1", "n2", "n3")(n); cutLinks("n2", "n3")(n) }},
		{name: "port of the mirror", want: "n2 has lost the first network", fault: cutLinks("n2", "n1", "n3")},
		{name: "port of the primary", want: "n1 has lost the first network", isMove: true, fault: cutLinks("n1", "n2", "n3")},
		{name: "large packets on that port", want: "n1 has lost the first network", isMove: true, fault: func(n *network) { n.smallMTU["n1"] = true }},
	} {
		withCabledPair(t, c.name, func(w cabledPair) {
			before := w.view().MirrorSet(volumeID).Version
			w.network.changeConnectivity(func() { c.fault(w.network) })
			pause := w.keepWriting(15*time.Second, 100*time.Millisecond)
			if w.t.Logf("the longest pause is %s", pause); pause > 2*time.Second {
				w.failWithTrace("the host has waited for %s", pause)
			}
			w.expectConditions(c.want)
			w.expectMirrorOnCable(!c.losesCable)
			// Health and ok-to-stop count the voters that reach each other.
			if node, _, isCutOff := strings.Cut(c.want, " has lost the first network"); isCutOff && !w.view().IsLinkBroken(w.view().NodeByName(node).ID, w.machines[2].process.self) {
				w.failWithTrace("the broken link between %s and the third node is not recorded", node)
			}

			w.network.changeConnectivity(func() {
				clear(w.network.blocked)
				clear(w.network.smallMTU)
				w.network.isCableCut, w.network.isCableMTUSmall = false, false
			})
			if c.losesCable {
				time.Sleep(scale * 110 * time.Second)
				w.expectMirrorOnCable(false)
				if pause := w.keepWriting(25*time.Second, 100*time.Millisecond); pause > 50*time.Millisecond {
					w.failWithTrace("the host has waited for %s during the return", pause)
				}
				w.expectMirrorOnCable(true)
				w.expectConditions("")
			}
			if v := w.view(); v.Share(volumeID).Active == "volume-n2" != c.isMove || !c.isMove && v.MirrorSet(volumeID).Version != before {
				w.failWithTrace("the primary is %s, and the set has changed from version %d to %d", v.Share(volumeID).Active, before, v.MirrorSet(volumeID).Version)
			}
			w.waitFor("all records are there", scale*time.Minute, w.tryWriteAndRead)
		})
	}
}

func TestSecondNetworkSurvivesChanges(t *testing.T) {
	withCabledPair(t, "restart without the first network, with a late interface", func(w cabledPair) {
		for _, m := range w.machines {
			m.process.crash(false)
		}
		w.network.changeConnectivity(func() { cutLinks("n1", "n2", "n3")(w.network); cutLinks("n2", "n3")(w.network) })
		w.machines[1].hasCable.Store(false)
		for _, m := range w.machines {
			m.process = m.startProcess()
		}
		time.Sleep(scale * 20 * time.Second)
		w.machines[1].hasCable.Store(true)
		w.waitFor("the volume serves its host", scale*time.Minute, func() bool { return w.tryWriteAndRead() && len(w.view().MirrorSet(volumeID).Members) == 2 })
		w.expectMirrorOnCable(true)
	})
	withCabledPair(t, "a copy takes the address of a node that is cut off", func(w cabledPair) {
		original, clone := w.machines[1], w.newMachine(4, filepath.Dir(w.machines[1].dir))
		w.network.changeConnectivity(func() { cutLinks("n2", "n1", "n3")(w.network) })
		time.Sleep(scale * 15 * time.Second)
		clone.address = original.address
		if err := os.CopyFS(clone.dir, os.DirFS(original.dir)); err != nil {
			w.t.Fatal(err)
		}
		clone.process = clone.startProcess()
		defer clone.process.crash(false)
		w.waitFor("the copy stops", scale*time.Minute, func() bool {
			if clone.process.member.LeaseValid() {
				w.failWithTrace("the copy has a lease")
			}
			return clone.process.failed.Load()
		})
	})
	withCabledPair(t, "a node stays cut off without the third one", func(w cabledPair) {
		w.network.changeConnectivity(func() { cutLinks("n2", "n1", "n3")(w.network) })
		time.Sleep(scale * 15 * time.Second)
		w.network.changeConnectivity(func() { cutLinks("n1", "n3")(w.network) })
		time.Sleep(scale * 20 * time.Second)
		w.expectConditions("n2 has lost the first network")
		w.network.changeConnectivity(func() { clear(w.network.blocked) })
		w.waitFor("the repair is noticed", scale*time.Minute, func() bool { return !w.view().Node(w.machines[1].process.self).Paths.IsCutOff })
	})
	withCabledPair(t, "the ports fail one after the other", func(w cabledPair) {
		isCutOff := func(i int) bool { return w.view().Node(w.machines[i].process.self).Paths.IsCutOff }
		w.network.changeConnectivity(func() { cutLinks("n2", "n1", "n3")(w.network) })
		time.Sleep(scale * 15 * time.Second)
		w.network.changeConnectivity(func() { clear(w.network.blocked) })
		time.Sleep(scale * 2 * time.Second)
		if !isCutOff(1) {
			w.failWithTrace("n2 is trusted again before its port has been steady")
		}
		w.network.changeConnectivity(func() { cutLinks("n1", "n2", "n3")(w.network) })
		w.waitFor("n1 is cut off", scale*time.Minute, func() bool { return isCutOff(0) })
		w.waitFor("n2 is trusted again", scale*time.Second, func() bool { return !isCutOff(1) })
		w.waitFor("n2 serves the volume", scale*5*time.Second, func() bool { return w.view().Share(volumeID).Active == "volume-n2" && w.tryWriteAndRead() })
	})
	withCabledPair(t, "a port fails without the third node", func(w cabledPair) {
		w.network.changeConnectivity(func() { cutLinks("n3", "n1", "n2")(w.network) })
		time.Sleep(scale * 15 * time.Second)
		w.network.changeConnectivity(func() { cutLinks("n1", "n2")(w.network) })
		time.Sleep(scale * 15 * time.Second)
		w.expectConditions("cannot tell which; an operator must drain that node")
		if faults := w.view().UndecidedPortFaults(); len(faults) != 1 {
			w.failWithTrace("the undecided faults are %v, want one", faults)
		}
		w.mustApply(&fsm.DrainNode{Node: w.machines[0].process.self, Draining: true})
		w.waitFor("n2 serves the volume", scale*15*time.Second, func() bool { return w.view().Share(volumeID).Active == "volume-n2" && w.tryWriteAndRead() })
	})
	withCabledPair(t, "removal", func(w cabledPair) {
		w.mustApply(&fsm.SetSecondNetwork{})
		if pause := w.keepWriting(5*time.Second, 100*time.Millisecond); pause > 50*time.Millisecond {
			w.failWithTrace("the host has waited for %s", pause)
		}
		w.expectMirrorOnCable(false)
		w.expectConditions("")
	})
}
