package virtual

import (
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
)

// image is a backup of a whole machine, with the server's data directory and pool.
type image struct {
	dir        string
	objects    map[cairn.ReplicaID]*object
	resetFiles func()
	taken      time.Time
}

// backUpOrRestoreMachine stops a machine and either takes an image of it or restores its earlier
// image. Call it only on a healthy cluster: a restore discards newer data, so other machines must
// have replicas of it.
func (t *nemesis) backUpOrRestoreMachine() {
	if len(t.roundRobinShares) > 0 {
		return // Skip this fault, because restoring a machine's older image would lose the unreplicated shares.
	}
	m := t.machines[t.randomInt(len(t.machines))]
	// Prefer a node with an active replica, where an old image does the most harm.
	if p, isServed := t.findServingProcess(t.shares[0]); isServed && t.withProbability(75) {
		m = p.machine
	}
	for _, other := range t.machines {
		if other.image != nil {
			m = other
		}
	}
	v, node := m.process.member.View(), m.process.self
	for row := range v.ReplicasOn(node) {
		for i := range v.InstancesOn(row.ID) {
			if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged {
				return // Skip this machine: it has the only copy of a diverged snapshot, which a restore would lose.
			}
		}
	}
	t.killProcess(m, false)
	if m.image == nil {
		m.image = m.takeBackupImage()
		t.logEvent("image", "%s is backed up", m.name)
	} else {
		t.logEvent("restore", "%s is restored, as it was at %s", m.name, t.history.sinceStart(m.image.taken))
		t.forgetLostWrites(m)
		t.history.recordRollback(node, m.image.taken)
		m.restoreBackupImage()
	}
	t.startOneMachine()
}

func (m *machine) takeBackupImage() *image {
	i := &image{dir: m.dir + ".image", resetFiles: m.saveFiles(), taken: time.Now()}
	m.must(os.RemoveAll(i.dir))
	m.must(os.CopyFS(i.dir, os.DirFS(m.dir)))
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	i.objects = cloneObjects(m.store.objects)
	return i
}

func (m *machine) restoreBackupImage() {
	m.must(os.RemoveAll(m.dir))
	m.must(os.Rename(m.image.dir, m.dir))
	m.image.resetFiles()
	m.boots++
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	m.store.objects, m.image = m.image.objects, nil
}

func cloneObjects(objects map[cairn.ReplicaID]*object) map[cairn.ReplicaID]*object {
	all := make(map[cairn.ReplicaID]*object)
	for id, o := range objects {
		clone := *o
		clone.snapshots, clone.sending = maps.Clone(o.snapshots), make(map[cairn.SnapshotID]int)
		all[id] = &clone
	}
	return all
}

func (m *machine) must(err error) {
	if err != nil {
		m.world.t.Fatal(err)
	}
}

// forgetLostWrites tells the history not to expect writes that exist only on the disks of the lost
// machines. These are the writes after the newest replication snapshot on any other machine. A
// user's snapshot may be newer, but a promotion never starts from a user's snapshot.
func (t *nemesis) forgetLostWrites(lost ...*machine) {
	v, elsewhere := t.runningMachines()[0].process.member.View(), map[string]bool{}
	for _, other := range t.machines {
		if slices.Contains(lost, other) {
			continue
		}
		other.store.mu.Lock()
		for id, o := range other.store.objects {
			var all []string
			if row := v.Replica(id); row != nil && row.Role == cairn.RoleActive {
				all = append(all, o.lines)
			}
			for snap, c := range o.snapshots {
				_, synced := replica.ParseSyncPoint(snap)
				if s := v.Snapshot(snap); synced || s != nil && s.Diverged {
					all = append(all, c.lines)
				}
			}
			for text := range strings.SplitSeq(strings.Join(all, ""), "\n") {
				elsewhere[text] = true
			}
		}
		other.store.mu.Unlock()
	}
	h := t.history
	h.mu.Lock()
	defer h.mu.Unlock()
	for share, lines := range h.lines {
		if share == volumeID {
			continue // Every mirror has all writes.
		}
		h.lines[share] = slices.DeleteFunc(lines, func(l ackedLine) bool { return !elsewhere[l.text] })
	}
}
