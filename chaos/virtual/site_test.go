package virtual

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/sitefault"
)

// site has the servers n1 and n2, the witness n3, and clients. At first, n1 leads.
type site struct {
	lastingCase
	parts  sitefault.Site // Only the test goroutine uses it.
	shares []*siteShare
}

func (s *site) setUp(w *world, dir string) bool {
	s.users = &users{world: w}
	s.ctx, s.stop = context.WithCancel(context.Background())
	w.diskFaultPercent, w.hasAddresses, w.hasMounters, w.isFrugal, w.machines = 0, true, true, true, nil
	for i := range 3 {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
	}
	s.machineNamed(sitefault.Witness).isWitness = true
	if !w.bootstrapCluster() || s.parts.HasCable && !w.connectCable(w.machines[0], w.machines[1]) {
		return false
	}
	w.issueAdministrator()
	for i, primary := range sitefault.Servers() {
		for _, kind := range []string{"volume", "share"} {
			share := &siteShare{site: s, id: cairn.ShareID(kind + "-" + primary), isVolume: kind == "volume", firstPrimary: primary}
			s.createShare(share, primary, s.machines[1-i].name)
		}
	}
	return true
}

func (s *site) createShare(share *siteShare, nodes ...string) {
	create := fsm.CreateShare{Share: cairn.Share{
		ID: share.id, Project: cairn.DefaultProject, Name: string(share.id),
		Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: cairn.PairShareType, Size: cairn.MinVolumeShareSize,
	}}
	if row := &create.Share; share.isVolume {
		row.Format, row.Protocol, row.Type, row.Size = cairn.FormatBlock, cairn.ProtocolNBD, cairn.PairType, volumeSize
	}
	for _, node := range nodes {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: share.replicaOn(node), Pool: cairn.MakePoolID(s.machineNamed(node).process.self, "tank")})
	}
	s.shares = append(s.shares, share)
	s.mustApply(&fsm.CreateFencedShare{Create: create, Address: fmt.Sprintf("10.1.0.%d/24", len(s.shares))})
	if share.isVolume {
		s.mustApply(s.newAttachCommand(share.id))
	}
}

// loadPools leaves so much unflushed in both pools that mirrors may lag for several seconds.
func (s *site) loadPools() bool {
	const id, size, chunk = "bulk", 32 << 20, 1 << 20
	create := fsm.CreateShare{Share: cairn.Share{
		ID: id, Project: cairn.DefaultProject, Name: id, Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.PairType, Size: size,
	}}
	for _, m := range s.machines[:2] {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(id + "-on-" + m.name), Pool: cairn.MakePoolID(m.process.self, "tank")})
	}
	s.mustApply(&create)
	s.mustApply(s.newAttachCommand(id))
	var conn *nbdConn
	if !s.waitFor("the bulk volume is served", scale*time.Minute, func() bool {
		if isInSync(s.newestView(), id) {
			conn = s.machines[0].process.openVolume(id)
		}
		return conn != nil
	}) {
		return false
	}
	defer conn.Close()
	data := bytes.Repeat([]byte{1}, chunk)
	for offset := uint64(0); offset < size; offset += chunk {
		s.must(conn.roundTrip(nbdclient.Request{Command: nbdclient.Write, Offset: offset}, data))
	}
	return true
}

func (s *site) newAttachCommand(volume cairn.ShareID) fsm.Command {
	return &fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: cairn.RuleID(s.newToken()), Share: volume, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, hostSecret),
	}}
}

// toggle breaks a part that works, and repairs one that has failed.
func (s *site) toggle(part sitefault.Part) {
	t := &s.parts
	t.Toggle(part)
	s.logEvent("fault", "failed parts: %v", t.Failed)
	s.network.changeConnectivity(func() {
		s.network.isCableCut = !t.HasWorkingCable()
		for _, from := range s.machines {
			from.isLinkDown.Store(!t.HasPort(from.name))
			for _, to := range s.machines {
				s.network.blocked[[2]string{from.name, to.name}] = from != to && !t.HasLAN(from.name, to.name)
			}
		}
	})
	for _, m := range s.machines {
		if !t.HasPower(m.name) && m.process != nil {
			s.killProcess(m, true)
			// A machine without power drops packets. The port of a dead process would refuse them.
			s.network.listen(m.name, m.address)
			s.network.listen(m.name, fmt.Sprintf("10.9.0.%d:7450", m.number))
		} else if t.HasPower(m.name) && m.process == nil {
			s.startMachine(m)
		}
	}
	s.network.changeConnectivity(func() {
		for _, m := range s.machines {
			s.network.paused[m.name] = !t.HasPower(m.name)
		}
	})
}

// newestView returns the latest state that a running machine has, or nil.
func (s *site) newestView() (newest *fsm.View) {
	for _, m := range s.runningMachines() {
		if v := m.process.member.View(); newest == nil || v.Index() > newest.Index() {
			newest = v
		}
	}
	return newest
}

// unscaled returns a duration as a real cluster would take it.
func unscaled(d time.Duration) time.Duration { return (d / scale).Round(10 * time.Millisecond) }
