package systemtest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/smtptest"
)

// TestSingleCopyIsReported fails the two nodes of a volume and a share in turn, and starts the one
// with the older data first.
func TestSingleCopyIsReported(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		smtp := smtptest.StartAt(c.t, wires.Gate, cairn.MailNoTLS)
		a, b, third := c.Servers()[0], c.Servers()[1], c.Servers()[2]
		c.mustRun(nil, "pool", "freeze", third.Name+"/data")
		c.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", cairn.PairType)
		share := c.create("docs", "share", "create", "docs", "--size", "400MiB", "--type", cairn.PairShareType, "--proto", "nfs")
		c.awaitStatusOutput("default", "is healthy")
		c.mustRun(nil, "alert", "add", "ops", "--mail", "ann@example.com", "--smtp", smtp.Address, "--tls", "none", "--no-test")
		// expect waits until health and the new problems of the mails have all the texts.
		expect := func(texts ...string) {
			c.t.Helper()
			c.waitUntil(time.Minute, "health", func(context.Context) (bool, error) {
				if status := c.runCLI("status").stdout; len(findMissing(status, texts)) > 0 {
					return false, fmt.Errorf("status:\n%s", status)
				}
				return true, nil
			})
			for len(texts) > 0 {
				m := smtp.Next(c.t)
				c.t.Logf("%s\n%s", m.Headers["Subject"], m.Body)
				news, _, _ := strings.Cut(m.Body, "Ongoing:")
				news, _, _ = strings.Cut(news, "Ended:")
				texts = findMissing(news, texts)
			}
		}
		operator := c.t.TempDir() + "/olga.toml"
		c.mustRun(nil, "user", "create", "olga", "--role", "operator", "--out", operator)
		if o := runCLIAs(c.ctx, operator, "node", "maintenance", b.Name, "--dry-run"); !strings.Contains(o.stderr, "no other copy in default/db, default/docs") {
			c.t.Errorf("maintenance does not warn: %s", o.stderr)
		}

		c.mustSucceed(b.Kill())
		const single = "new writes have no other copy: a failure of node "
		expect(single+a.Name+" stops its hosts", single+a.Name+" stops its clients")
		file, err := c.mount(share.location, "writer").Open(c.ctx, "late")
		c.mustSucceed(err)
		c.mustSucceed(file.WriteAt(c.ctx, []byte("only on one node"), 0))

		c.mustSucceed(a.Kill())
		c.mustSucceed(b.Start())
		expect("volume/db", "share/docs", "the mirror in pool "+b.Name+"/data waits for node "+a.Name+": it may lack acknowledged writes")

		c.mustSucceed(a.Start())
		c.awaitStatusOutput("default", "is healthy")
		c.expectContent(c.mount(share.location, "reader"), "late", "only on one node")
	})
}

func findMissing(text string, parts []string) (missing []string) {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			missing = append(missing, part)
		}
	}
	return missing
}
