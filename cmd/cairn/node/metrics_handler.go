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

// MetricsConfig restricts access to /metrics.
type MetricsConfig struct {
	Allow []string `toml:"allow"`
}

// allowedNetworks parses Allow. A single address becomes a network with only that address.
func (c *MetricsConfig) allowedNetworks() ([]netip.Prefix, error) {
	var all []netip.Prefix
	for _, text := range c.Allow {
		network, err := netip.ParsePrefix(text)
		if address, addrErr := netip.ParseAddr(text); addrErr == nil {
			network, err = netip.PrefixFrom(address, address.BitLen()), nil
		}
		if err != nil {
			return nil, fmt.Errorf("metrics.allow: %q: want an address or a network, such as 10.0.0.0/8: %w", text, cairn.ErrInvalid)
		}
		all = append(all, network)
	}
	return all, nil
}

// metricsHandler serves /metrics. Series that contain share names are restricted to clients from a
// network in metrics.allow and to users with cluster-wide access. Other clients get the remaining
// series, or are rejected if metrics.allow is set.
func (n *Node) metricsHandler(registry *prometheus.Registry) http.Handler {
	networks, _ := n.config.Metrics.allowedNetworks() // Validated when the configuration was read.
	shares := prometheus.NewRegistry()
	shares.MustRegister(monitor.NewShares(n.storageMetricsSources()), monitor.NewConditions(n.storageMetricsSources()))
	everything := promhttp.HandlerFor(prometheus.Gatherers{registry, shares}, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: maxScrapes})
	common := promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case isInNetworks(networks, r.RemoteAddr) || n.isClusterWideUser(r.TLS):
			everything.ServeHTTP(w, r)
		case len(networks) > 0:
			http.Error(w, "metrics.allow in this node's configuration does not include your address, and you sent no certificate of a user without a project", http.StatusForbidden)
		default:
			common.ServeHTTP(w, r)
		}
	})
}

func isInNetworks(networks []netip.Prefix, remote string) bool {
	client, err := netip.ParseAddrPort(remote)
	return err == nil && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(client.Addr().Unmap()) })
}

// isClusterWideUser reports whether the client presented the certificate of a user who is not
// restricted to a project.
func (n *Node) isClusterWideUser(state *tls.ConnectionState) bool {
	if state == nil || len(state.PeerCertificates) == 0 {
		return false
	}
	user := userForCertificate(n.member.View(), state)
	return user != nil && user.Project == ""
}
