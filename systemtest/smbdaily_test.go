package systemtest

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloudsoda/go-smb2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/samba"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// dailyShare is an SMB share that the user ann may write to.
type dailyShare struct {
	*volumeShareCluster
	name, url, password string
}

// admitAnn gives ann access to a share. The password is needed if she already has one.
func (c *volumeShareCluster) admitAnn(name, password string) *dailyShare {
	if created := (&smbCluster{c.cluster}).grantUserAccess(name, "default", "ann", "rw"); created != nil {
		password = created.GetPassword()
	}
	share, err := (&replicatedShare{c.cluster, name, ""}).getShare(c.ctx)
	c.mustSucceed(err)
	return &dailyShare{c, name, share.GetLocations()[0].GetUrl(), password}
}

func (s *dailyShare) connect(from netip.Addr) (share *smb2.Share) {
	s.t.Helper()
	s.waitUntil(time.Minute, "a connection to "+s.name, func(ctx context.Context) (_ bool, err error) {
		_, share, err = samba.Connect(ctx, s.url, "ann", s.password, from)
		return err == nil, err
	})
	return share.WithContext(s.ctx)
}

// smbclient runs commands until their output has the text.
func (s *dailyShare) smbclient(commands, text string) {
	s.t.Helper()
	s.waitUntil(time.Minute, commands, func(ctx context.Context) (bool, error) {
		out, err := runProgram(ctx, "smbclient", strings.TrimPrefix(s.url, "smb:"), "-U", "ann%"+s.password, "-c", commands)
		return strings.Contains(out, text), err
	})
}

// checkOpenFiles lists an open file through each node, and closes it.
func (s *dailyShare) checkOpenFiles() {
	file, err := s.connect(netip.Addr{}).Create("budget.xlsx")
	s.mustSucceed(err)
	s.mustRun(nil, "share", "close-files", s.name, "--path", "/", "--dry-run")
	s.mustRun(nil, "share", "close-files", s.name, "--login", "bob", "--yes")
	for _, server := range s.Servers() {
		out := s.runCLIAt([]*local.Server{server}, "share", "open-files", s.name)
		if !strings.Contains(strings.Join(strings.Fields(out.stdout), " "), "/budget.xlsx ann ") {
			s.t.Errorf("open files at %s: %s%s", server.Name, out.stdout, out.stderr)
		}
	}
	s.mustRun(nil, "share", "close-files", s.name, "--path", `\Budget.xlsx`, "--yes")
	if _, err := file.Write([]byte("late")); err == nil {
		s.t.Error("a closed file accepts writes")
	}
}

// TestSMBOptionsAndOpenFiles changes the options of a mirrored share while it is served.
func TestSMBOptionsAndOpenFiles(t *testing.T) {
	t.Parallel()
	withVolumeSharesOf(t, local.Config{Executable: binary, Patience: 5}, 3, "", func(*local.Server) {}, func(c *volumeShareCluster) {
		c.mustRun(nil, "share", "create", "team", "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
		s := c.admitAnn("team", "")
		s.checkOpenFiles()
		api, err := c.API()
		c.mustSucceed(err)
		typo, err := api.Shares().UpdateShare(c.ctx, &cairnv1.UpdateShareRequest{Share: "team", SetMetadata: map[string]string{"smb:recycle": "7"}})
		if !strings.Contains(strings.Join(typo.GetNotes(), " "), cairn.KeyRecycleDays) {
			c.t.Errorf("no warning about an unknown option: %q, %v", typo.GetNotes(), err)
		}

		small, large := filepath.Join(c.t.TempDir(), "small"), filepath.Join(c.t.TempDir(), "large")
		fork := strings.Repeat("fork", 1<<16)
		c.mustSucceed(errors.Join(os.WriteFile(small, []byte("small fork"), 0o600), os.WriteFile(large, []byte(fork), 0o600)))
		s.smbclient("put "+small+" old; put "+small+" old:AFP_Resource; get old:AFP_Resource -", "small fork")
		c.mustRun(nil, "share", "set", "team", cairn.KeyLargeForks+"=true", cairn.KeyRecycleDays+"=7", cairn.KeyTimeMachine+"=true")
		s.smbclient("put "+small+" new; put "+large+" new:AFP_Resource; get new:AFP_Resource -", fork)
		s.smbclient("put "+small+" plan; del plan; get #deleted/ann/plan -", "small fork")
		s.smbclient("get old:AFP_Resource -", "small fork")

		c.mustRun(nil, "backup", "create", "team", "--to", local.Repository)
		c.mustRun(nil, "backup", "restore", local.Repository, "team", "--as", "restored", "--type", cairn.MirroredShareType, "--proto", "smb")
		restored := c.admitAnn("restored", s.password)
		restored.smbclient("get new:AFP_Resource -", fork)
		restored.smbclient("get old:AFP_Resource -", "small fork")
		restored.smbclient("get #deleted/ann/plan -", "small fork")

		// The deletion of a file that fills the share frees its space.
		share := s.connect(netip.Addr{})
		file, err := share.Create("filler")
		c.mustSucceed(err)
		for chunk := bytes.Repeat([]byte{1}, 4<<20); err == nil; {
			_, err = file.Write(chunk)
		}
		c.mustSucceed(errors.Join(file.Close(), share.Remove("filler")))
		c.waitUntil(time.Minute, "free space", func(context.Context) (bool, error) {
			space, err := share.Statfs("")
			return err == nil && space.AvailableBlockCount() > space.TotalBlockCount()/2, err
		})
	})
}

// TestOpenFilesInShareServer also checks that a client that vanishes loses its files.
func TestOpenFilesInShareServer(t *testing.T) {
	t.Parallel()
	withVolumeSharesInNetwork(t, func(c *volumeShareCluster) {
		c.mustRun(nil, "share", "create", "team", "--size", "300MiB", "--type", cairn.LocalShareType, "--proto", "smb", "--network", "tenant")
		s := c.admitAnn("team", "")
		s.checkOpenFiles()

		const laptop = "192.168.0.3"
		c.mustSucceed(execCommand("ip", "address", "add", laptop+"/24", "dev", "tenant"))
		file, err := s.connect(netip.MustParseAddr(laptop)).Create("report")
		c.mustSucceed(err)
		c.mustSucceed(execCommand("ip", "address", "del", laptop+"/24", "dev", "tenant"))
		if out := c.mustRunForOutput("share", "open-files", "team"); !strings.Contains(out, laptop) {
			c.t.Errorf("the laptop has no open file: %s", out)
		}
		c.waitUntil(2*time.Minute, "the end of the lock", func(context.Context) (bool, error) {
			out := c.runCLI("share", "open-files", "team")
			return out.code == 0 && !strings.Contains(out.stdout, file.Name()), nil
		})
	})
}
