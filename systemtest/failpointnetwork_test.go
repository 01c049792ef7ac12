package systemtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
)

// TestFailpointsOfShareServers kills a node at each step in the life of a share server that joins a
// domain, moves and is deleted. The server must recover, and finally leave nothing behind. Unlike
// the other failpoints, these need root.
func TestFailpointsOfShareServers(t *testing.T) {
	kills := os.Getenv(failpointKills)
	if kills == "" {
		t.Skip("needs a failpoint binary: make failpoints")
	}
	skipWithoutTenantPrograms(t)
	executable, err := filepath.Abs(failpointBinary)
	if err != nil {
		t.Fatal(err)
	}
	withNetworkOf(t, local.Config{Executable: executable}, 30*time.Minute, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		p := loadFailpoints(t)
		s := &shareServerScenario{points: p}
		s.tenant, s.controller = startClusterWithDomain(n)
		s.links = s.listLinks()
		reached := slices.DeleteFunc(p.findReachedFailpoints(t, s), func(name string) bool { return !needsRoot(name) })
		for _, name := range p.all {
			if needsRoot(name) && !slices.Contains(reached, name) {
				t.Errorf("failpoint %s was not reached", name)
			}
		}
		for _, name := range p.selectFailpoints(t, rand.New(rand.NewPCG(testseed.Get(t), 0)), kills, reached) {
			p.testKillAtFailpoint(t, s, name)
		}
	})
}

// needsRoot reports whether only a share server or a btrfs pool reaches the failpoint.
func needsRoot(name string) bool {
	return strings.HasPrefix(name, "actors/shareserver.") || strings.HasSuffix(name, "seal")
}

// shareServerScenario creates a network with one share, moves its server, and deletes both.
type shareServerScenario struct {
	*tenant
	points     *failpointSet
	controller directorytest.Controller
	links      string // the nodes' network devices before the first run
	// isDeleting is true once the share's deletion has been requested. Until then, the share must
	// be served, with the file if hasFile is true.
	isDeleting, hasFile bool
	host                string // name of the share server, once known
}

func (s *shareServerScenario) runWorkload(ctx context.Context) error {
	s.isDeleting, s.hasFile, s.host = false, false, ""
	s.createDomainNetwork()
	try := func(args ...string) error {
		_, err := s.Run(ctx, append(args, "--project", s.project)...)
		return err
	}
	if err := try("share", "create", "docs", "--size", "16MiB", "--proto", "smb", "--type", "safe", "--replicas", "2", "--network", "office"); err != nil {
		return err
	}
	if err := try("access", "allow", "docs", "domain", `CORP\alice`, "rw"); err != nil {
		return err
	}
	if err := local.Await(ctx, "a write", func(context.Context) (bool, error) { return s.runSMB("put client.conf file") }); err != nil {
		return err
	}
	// Replication is asynchronous, so a failover preserves the file only once the standby has it.
	share := &replicatedShare{s.cluster, s.readShare("docs").GetId(), ""}
	share.awaitReplicasInSync(2)
	share.awaitNoReplicationLag()
	s.hasFile = true
	if _, err := s.Run(ctx, "share-server", "move", s.server); err != nil {
		return err
	}
	s.isDeleting = true
	if err := try("share", "delete", "docs", "--now", "--yes"); err != nil {
		return err
	}
	return try("share-network", "delete", "office")
}

// runSMB runs smbclient's commands on the share, as a domain user.
func (s *shareServerScenario) runSMB(commands string) (bool, error) {
	share := s.readShare("docs")
	if s.server = share.GetServer(); len(share.GetLocations()) == 0 {
		return false, fmt.Errorf("no location: %v", share)
	}
	s.host = s.getServer().GetName()
	err := s.controller.SMB(share.GetLocations()[0].GetUrl(), s.host, "alice", commands)
	return err == nil, err
}

func (s *shareServerScenario) verifyRecovery() {
	s.t.Helper()
	s.points.restartDeadServers(s.cluster)
	if !s.isDeleting {
		commands := "put client.conf next"
		if s.hasFile {
			commands += "; get file /dev/null"
		}
		s.waitUntil(2*time.Minute, "the share after the kill", func(ctx context.Context) (bool, error) {
			if _, err := s.Run(ctx, "access", "allow", "docs", "domain", `CORP\alice`, "rw", "--project", s.project); err != nil {
				return false, err
			}
			return s.runSMB(commands)
		})
	}
	s.waitUntil(2*time.Minute, "the deletion of the network", func(ctx context.Context) (bool, error) {
		if out, err := s.Run(ctx, "share-network", "list", "-o", "name", "--project", s.project); err != nil || len(out) == 0 {
			return err == nil, err
		}
		_, shareErr := s.Run(ctx, "share", "delete", "docs", "--now", "--yes", "--project", s.project)
		_, networkErr := s.Run(ctx, "share-network", "delete", "office", "--project", s.project)
		return false, fmt.Errorf("%w; %w", shareErr, networkErr)
	})
	if account := s.controller.Account(s.host); account != "" {
		s.t.Errorf("the machine account %s was left behind", account)
	}
	s.waitUntil(time.Minute, "the removal of the share server", func(context.Context) (bool, error) {
		left := findShareServerProcesses(s.t, s.host)
		for _, node := range s.Servers() {
			files, err := filepath.Glob(filepath.Join(node.DataDir(), "share-servers", "*"))
			s.mustSucceed(err)
			left = append(left, files...)
		}
		if links := s.listLinks(); links != s.links {
			left = append(left, links)
		}
		if len(left) > 0 {
			return false, fmt.Errorf("left behind: %s", left)
		}
		return true, nil
	})
}

// listLinks returns the network devices and addresses of all nodes, without link-local addresses.
func (s *shareServerScenario) listLinks() (all string) {
	s.t.Helper()
	for _, node := range s.Servers() {
		for _, args := range [][]string{{"-brief", "link"}, {"-4", "-brief", "address"}} {
			out, err := exec.Command("ip", append([]string{"-n", node.Name}, args...)...).Output()
			s.mustSucceed(err)
			all += string(out)
		}
	}
	return all
}
