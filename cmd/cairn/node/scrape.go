package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/monitor"
)

// maxScrapes bounds concurrent requests for /metrics: each builds all series in memory.
const maxScrapes = 16

// MetricsConfig says who may read /metrics.
type MetricsConfig struct {
	Allow []string `toml:"allow"`
}

// networks are those of Allow; an address is a network of its own.
func (c *MetricsConfig) networks() ([]netip.Prefix, error) {
	var all []netip.Prefix
	for _, text := range c.Allow {
		network, err := netip.ParsePrefix(text)
		if address, notOne := netip.ParseAddr(text); notOne == nil {
			network, err = netip.PrefixFrom(address, address.BitLen()), nil
		}
		if err != nil {
			return nil, fmt.Errorf("metrics.allow: %q: want an address or a network, such as 10.0.0.0/8: %w", text, cairn.ErrInvalid)
		}
		all = append(all, network)
	}
	return all, nil
}

// metrics answers Prometheus. The names of users' shares are for those who may know them: clients from an allowed network, and users of the
// whole cluster. Others see the rest, as in the first release, unless networks are configured.
func (n *Node) metrics(registry *prometheus.Registry) http.Handler {
	networks, _ := n.config.Metrics.networks() // was checked when the configuration was read
	shares := prometheus.NewRegistry()
	shares.MustRegister(monitor.NewShares(n.watched()), monitor.NewConditions(n.watched()))
	everything := promhttp.HandlerFor(prometheus.Gatherers{registry, shares}, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: maxScrapes})
	common := promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case comesFrom(networks, r.RemoteAddr) || n.seesAll(r.TLS):
			everything.ServeHTTP(w, r)
		case len(networks) > 0:
			http.Error(w, "metrics.allow in this node's configuration does not include your address, and you sent no certificate of a user without a project", http.StatusForbidden)
		default:
			common.ServeHTTP(w, r)
		}
	})
}

func comesFrom(networks []netip.Prefix, remote string) bool {
	client, err := netip.ParseAddrPort(remote)
	return err == nil && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(client.Addr().Unmap()) })
}

// seesAll reports whether the client has the certificate of a user who is bound to no project.
func (n *Node) seesAll(state *tls.ConnectionState) bool {
	if state == nil || len(state.PeerCertificates) == 0 {
		return false
	}
	user := userOf(n.member.View(), state)
	return user != nil && user.Project == ""
}
