package systemtest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/disk"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/local"
)

const (
	// deferredLimit is the promised second, with an allowance for a busy machine. The kernel's own
	// writeback would take 30 s.
	deferredLimit   = 3 * time.Second
	poweredShareMiB = 600
	// flushSuffix ends the names of the shares with the durability flush. The others have the default.
	flushSuffix = "-flush"
)

// poweredSite is a file server whose nodes can lose all that they have not synced.
type poweredSite struct {
	*volumeShareCluster
	disks  map[string][]*disk.Disk // by server
	shares []*volumeShare
	clerks []*clerk
}

// TestSMBPowerCuts checks the promises of both durabilities. Some shares have busy clients. A sync
// for one request also saves the earlier ones, so each other share gets one kind of change last.
func TestSMBPowerCuts(t *testing.T) {
	t.Parallel()
	p := &poweredSite{disks: map[string][]*disk.Disk{}}
	withVolumeSharesOf(t, local.Config{Executable: binary, Patience: 3}, 3, "", func(s *local.Server) { p.mountDisks(t, s) }, func(c *volumeShareCluster) {
		p.volumeShareCluster, c.ctx = c, c.t.Context()
		c.t.Cleanup(p.unmountDisks)
		c.mustRun(nil, "share-server", "create", "files", "--project", "default")
		busy := []*volumeShare{p.addShare("busy"), p.addShare("busy" + flushSuffix)}
		quiet := []*volumeShare{p.addShare("a"), p.addShare("b"), p.addShare("c"), p.addShare("d"), p.addShare("e" + flushSuffix)}
		for _, round := range []struct {
			name  string
			isAll bool
			last  []fileChange // for each quiet share
		}{
			{"one node", false, []fileChange{creation, appending, renaming, deletion, flushing}},
			{"all nodes", true, []fileChange{newFolder, firstWrite, overwriting, renaming, flushing}},
			{"all nodes again", true, []fileChange{creation, appending, backdating, deletion, writingThrough}},
		} {
			for _, s := range p.shares {
				p.awaitMirrored(s)
			}
			victims := []*local.Server{busy[0].state.activeServer()}
			if round.isAll {
				victims = c.Servers()
			}
			p.workUntilPowerCut(busy, quiet, round.last, victims)
			if round.isAll {
				p.restorePower(victims)
			}
			p.checkPromises(round.name)
			if !round.isAll {
				p.restorePower(victims)
			}
		}
		if !slices.ContainsFunc(p.clerks, func(k *clerk) bool { return k.hasLostChanges }) {
			c.t.Error("the power cuts have not even lost a deferred change")
		}
		p.checkFileSystems()
	})
}

func (p *poweredSite) mountDisks(t *testing.T, s *local.Server) {
	s.PoolSpace = s.PoolDir() + ".backing"
	if err := errors.Join(os.MkdirAll(s.PoolSpace, 0o700), os.MkdirAll(s.PoolDir(), 0o700)); err != nil {
		t.Fatal(err)
	}
	raftLog := mountFaultyDisk(t, s.Disk())
	pool, err := disk.MountSelective(s.PoolSpace, s.PoolDir(), func(path string) bool { return fault.IsMirrorFile(s.PoolSpace, path) })
	if err != nil {
		t.Fatal(err)
	}
	p.disks[s.Name] = []*disk.Disk{raftLog, pool}
}

// unmountDisks waits for the children of the servers.
func (p *poweredSite) unmountDisks() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	p.mustSucceed(p.Close())
	for _, disks := range p.disks {
		for _, d := range disks {
			p.mustSucceed(local.Await(ctx, "an unused disk", func(context.Context) (bool, error) {
				err := d.Close()
				return err == nil, err
			}))
		}
	}
}

func (p *poweredSite) addShare(name string) *volumeShare {
	p.mustRun(nil, "share", "create", name, "--size", fmt.Sprint(poweredShareMiB, "MiB"), "--type", cairn.MirroredShareType, "--proto", "smb")
	command := []string{"share", "show", name}
	if strings.HasSuffix(name, flushSuffix) {
		command = []string{"share", "set", name, "--durability", "flush"}
	}
	s := p.create(name, command...)
	p.shares = append(p.shares, s)
	return s
}

// awaitMirrored allows for the resync of all shares.
func (p *poweredSite) awaitMirrored(s *volumeShare) {
	p.waitUntil(2*time.Minute, "the mirrors of "+s.state.name, func(ctx context.Context) (bool, error) {
		share, err := s.state.getShare(ctx)
		inSync := 0
		for _, r := range share.GetReplicas() {
			if r.GetState() != "out_of_sync" {
				inSync++
			}
		}
		return inSync == 3, err
	})
}

// workUntilPowerCut cuts the power while the busy shares have requests in progress, and right after
// the quiet ones have acknowledged their last change.
func (p *poweredSite) workUntilPowerCut(busy, quiet []*volumeShare, last []fileChange, victims []*local.Server) {
	ctx, stop := context.WithCancel(p.ctx)
	var running, preparing, finishing sync.WaitGroup
	defer running.Wait()
	defer stop()
	first := len(p.clerks)
	for _, s := range slices.Concat(quiet, busy, busy) {
		p.clerks = append(p.clerks, newClerk(ctx, s, fmt.Sprint("clerk", len(p.clerks))))
	}
	clerks := p.clerks[first:]
	for _, k := range clerks[len(quiet):] {
		running.Go(k.workForever)
	}
	p.waitUntil(time.Minute, "changes that are too old to be deferred", func(context.Context) (bool, error) {
		return !slices.ContainsFunc(clerks[len(quiet):], func(k *clerk) bool { return !k.hasFinishedBefore(time.Now().Add(-deferredLimit)) }), nil
	})
	preparing.Add(len(quiet))
	for i, k := range clerks[:len(quiet)] {
		finishing.Go(func() { k.workUntil(last[i], &preparing) })
	}
	finishing.Wait()

	cutAt := time.Now()
	for _, s := range victims {
		p.mustSucceed(s.Signal(syscall.SIGSTOP)) // No server may react to the end of another.
	}
	for _, s := range victims {
		p.mustSucceed(s.Kill())
	}
	for i, s := range victims {
		for _, d := range p.disks[s.Name] {
			_, err := d.DropUnsynced(i == 1)
			p.mustSucceed(err)
		}
		p.mustSucceed(s.ChangeBootID())
	}
	stop()
	running.Wait()
	for _, k := range clerks {
		if k.cutAt = cutAt; k.err != nil && k.failedAt.Before(cutAt) {
			p.t.Fatalf("%s in %s, before the power cut: %v", k.name, k.share.state.name, k.err)
		}
	}
}

func (p *poweredSite) restorePower(servers []*local.Server) {
	for _, s := range servers {
		p.mustSucceed(s.Start())
	}
	for _, s := range servers {
		p.mustSucceed(p.AwaitUp(p.ctx, s))
	}
}

// checkPromises also checks the work before earlier cuts.
func (p *poweredSite) checkPromises(cut string) {
	for _, k := range p.clerks {
		var broken []string
		p.waitUntil(2*time.Minute, "the files in "+k.share.state.name, func(ctx context.Context) (_ bool, err error) {
			broken, err = k.findBrokenPromises(ctx)
			return err == nil, err
		})
		if len(broken) > 0 {
			p.t.Errorf("%s: %s has lost %d changes of %s: %q", cut, k.share.state.name, len(broken), k.name, broken[:min(5, len(broken))])
		}
	}
	if p.t.Failed() {
		p.t.FailNow()
	}
	p.t.Logf("%s: checked %d clients, the last with %d documents", cut, len(p.clerks), len(p.clerks[len(p.clerks)-1].documents))
}

// checkFileSystems runs xfs_repair on copies of a node's volumes. A mount replays the log of XFS.
func (p *poweredSite) checkFileSystems() {
	server := p.shares[0].state.activeServer()
	p.mustSucceed(p.Close())
	if out := p.runLocalCommand("", "pool", "replay", "--config", server.File); out.code != 0 {
		p.t.Fatalf("%s: %s", out.command, out.stderr)
	}
	checked := 0
	p.mustSucceed(filepath.Walk(server.PoolFiles(), func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.Size() != poweredShareMiB<<20 {
			return err
		}
		checked++
		return execCommand("sh", "-ec", `cd "$1"; cp --sparse=always "$0" copy; mkdir point; mount -o loop,nouuid copy point; umount point
			xfs_repair -n -o force_geometry -f copy; rm copy`, path, p.t.TempDir())
	}))
	if checked != len(p.shares) {
		p.t.Errorf("found %d volumes, want %d", checked, len(p.shares))
	}
}
