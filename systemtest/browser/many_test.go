package browser

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"golang.org/x/sync/errgroup"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var shares = flag.Int("shares", 0, "number of shares that TestConsoleSpeedWithManyShares creates; 0 skips the test")

// TestConsoleSpeedWithManyShares logs how long the browser takes to show and filter the tables of a
// cluster with many shares.
func TestConsoleSpeedWithManyShares(t *testing.T) {
	if *shares == 0 {
		t.Skip("takes minutes: make console-test SHARES=10000")
	}
	executable := findChromium(t)
	s := &consoleFixture{cluster: startCluster(t)}
	s.page = openBrowser(t, executable)
	s.node = s.cluster.Servers()[0]
	api, err := s.cluster.API()
	s.mustSucceed(err)
	var creators errgroup.Group
	creators.SetLimit(32)
	for i := range *shares {
		creators.Go(func() error {
			_, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: fmt.Sprintf("share-%05d", i), Size: 1 << 20})
			return err
		})
	}
	s.mustSucceed(creators.Wait())
	s.openURL(s.createLoginLink())
	s.awaitText("#session", "admin")
	last := fmt.Sprintf("share-%05d", *shares-1)
	for _, step := range []struct {
		what, page, selector string
		words                []string
		typed                string
	}{
		{"the cluster", "cluster", "main", []string{"Healthy"}, ""},
		{"all shares", "shares", "main", []string{" shares", "share-00000"}, ""},
		{"a search", "shares", "main", []string{"1 share", last}, last},
	} {
		began := time.Now()
		s.goToPage(step.page)
		if step.typed != "" {
			s.runActions(chromedp.SendKeys(chromedp.CSS("#filter"), step.typed))
		}
		s.awaitText(step.selector, step.words...)
		t.Logf("%d shares: %s after %s", *shares, step.what, time.Since(began).Round(10*time.Millisecond))
		s.saveScreenshot(step.page + "-many")
	}
}
