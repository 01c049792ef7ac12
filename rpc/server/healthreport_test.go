package server

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestExpiredCertificateIsNamed(t *testing.T) {
	c := newTestCluster(t, 1)
	end := time.Now().Add(-time.Minute)
	issue := func(at time.Time) {
		user := cairn.User{Name: "ann", Role: cairn.UserReader, Serial: serialOf("ann"), ExpiresAt: end.UnixNano()}
		if result, err := c.nodeByName("n1").Apply(t.Context(), fsm.Meta{At: at.UnixNano()}, &fsm.CreateUser{User: user}); err != nil || result.Err != nil {
			t.Fatal(err, result.Err)
		}
	}
	c.mustApply(&fsm.CreateUser{User: cairn.User{Name: "watcher", Role: cairn.UserReader, Serial: serialOf("watcher"), ExpiresAt: end.Add(365 * day).UnixNano()}})
	watcher := c.dial(c.ca.issueCertificate(t, "user", "watcher", serialOf("watcher")))
	for _, days := range []time.Duration{365, 7} { // The renewal is meant to expire.
		issue(end.Add(-days * day))
		health, err := watcher.Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{})
		isNamed := slices.ContainsFunc(health.GetConditions(), func(c *pb.Condition) bool {
			return c.GetResource() == "user/ann" && c.GetReason() == string(cairn.ReasonCertificateExpired)
		})
		if err != nil || isNamed != (days > 30) {
			t.Errorf("%d days: got %v, %v", days, health, err)
		}
	}

	cert := c.ca.issueCertificate(t, "user", "ann", serialOf("ann"))
	leaf, err := parseLeaf(cert)
	if err != nil {
		t.Fatal(err)
	}
	leaf.NotAfter = end
	if cert.Certificate[0], err = x509.CreateCertificate(rand.Reader, leaf, c.ca.cert, leaf.PublicKey, c.ca.key); err != nil {
		t.Fatal(err)
	}
	if _, err := c.dial(cert).Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{}); !strings.HasPrefix(fmt.Sprint(err), "client certificate: expired at") {
		t.Errorf("the client got %v", err)
	}
}

func TestExpiringCAIsNamed(t *testing.T) {
	for name, test := range map[string]struct {
		left time.Duration
		want cairn.Reason
	}{
		"31 days left": {31 * day, ""},
		"29 days left": {29 * day, cairn.ReasonCertificateExpiring},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 1)
			c.ca.cert.NotBefore, c.ca.cert.NotAfter = time.Now().AddDate(-10, 0, 0), time.Now().Add(test.left)
			health, err := c.dial(c.ca.issueCertificate(t, "user", "admin", serialOf("admin"))).Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{})
			var got cairn.Reason
			for _, condition := range health.GetConditions() {
				if strings.Contains(condition.String(), "the cluster's CA expires at") && strings.Contains(condition.String(), "rotate the CA") {
					got = cairn.Reason(condition.GetReason())
				}
			}
			if err != nil || got != test.want {
				t.Errorf("got %v, %v; want the reason %q", health, err, test.want)
			}
		})
	}
}
