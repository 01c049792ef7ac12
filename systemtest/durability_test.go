package systemtest

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSMBShareThatSyncsOnFlush checks that flushed files survive every disruption, and all others the
// planned ones.
func TestSMBShareThatSyncsOnFlush(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		var share cairnv1.Share
		c.mustRun(&share, "share", "create", "team", "--size", "400MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
		logins := &smbCluster{c.cluster}
		s := &smbFailoverFixture{replicatedShare: &replicatedShare{c.cluster, "team", ""}, id: share.GetId()}
		s.client = logins.clientFor(logins.grantUserAccess("team", "default", "alice", "rw"))
		s.awaitReplicasInSync(3)
		s.writeRecords(1)
		c.runCLI("share", "set", "team", "--durability", "never").expectFailure(t, 2, "want always or flush")
		c.mustRun(nil, "share", "set", "team", "--durability", "flush")
		server := s.activeServer()
		c.waitUntil(time.Minute, "the share is mounted without wsync", func(context.Context) (bool, error) {
			mounts, err := os.ReadFile(fmt.Sprintf("/proc/%d/mounts", server.Pid()))
			own := regexp.MustCompile(".*" + share.GetId() + ".* xfs .*").FindString(string(mounts))
			return own != "" && !strings.Contains(own, "wsync"), err
		})
		s.writeRecords(1)
		for _, d := range volumeShareDisruptions() {
			old := s.activeServer()
			if d.name == "promotion" || d.name == "stop" {
				name := fmt.Sprint("record-", s.written)
				local := c.t.TempDir() + "/" + name
				c.mustSucceed(os.WriteFile(local, []byte(recordContent(s.written)), 0o600))
				// smbclient sends no flush.
				_, err := runProgram(c.ctx, "smbclient", "//"+serviceAddress+"/team", "-U", s.client.User+"%"+s.client.Password, "-c", "put "+local+" "+name)
				c.mustSucceed(err)
				s.written++
			} else {
				s.writeRecords(1)
			}
			repair := d.start(&volumeShare{volumeShareCluster: c, state: s.replicatedShare}, old)
			s.awaitActiveReplicaMoved(old)
			s.writeRecords(1)
			s.expectRecordsReadable(s.written)
			c.mustSucceed(repair())
			c.mustSucceed(c.AwaitUp(c.ctx, old))
			s.awaitReplicasInSync(3)
		}
		s.client.Close() // The logout needs the share's address.
	})
}
