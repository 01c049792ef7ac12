package scenarios

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// probeTarget is a URL at which the run checks that a share's access rules are enforced.
type probeTarget struct {
	name, url string
	readOnly  bool // writes must fail here regardless of the access rules
}

// probeAccess tests read and write access from each source address, through every node and at every
// readable standby. It stops at the first target that does not respond and records it as not
// converged.
func (r *run) probeAccess(ctx context.Context, healed time.Duration, f *model.Final) error {
	rules, err := r.world.API.Access().ListAccess(ctx, &cairnv1.ListAccessRequest{Target: &cairnv1.AccessTarget{Share: r.traffic.AccessRuleShareID()}})
	if err != nil {
		return err
	}
	targets, err := r.listProbeTargets(ctx)
	if err != nil {
		return err
	}
	granted := map[string]string{}
	for _, rule := range rules.GetRules() {
		granted[strings.TrimSuffix(rule.GetWho(), "/32")] = rule.GetLevel()
	}
	for _, source := range r.traffic.Sources() {
		for _, e := range targets {
			p := model.Probe{Share: "rules, " + e.name, Who: source, Granted: granted[source]}
			if e.readOnly && p.Granted != "" {
				p.Granted = "ro"
			}
			err := r.retryUntilConvergenceTimeout(ctx, fmt.Sprintf("an answer to %s, %s", source, e.name), func(ctx context.Context) (err error) {
				// A node whose lease renewal is late rejects all clients, so retry.
				p.Read, p.Write, err = r.tryReadAndWrite(ctx, e.url, source)
				return err
			})
			if err != nil {
				r.recordAnomaly("%v", err)
				f.Transient = append(f.Transient, model.Transient{Resource: p.Share, State: "unreachable", For: r.traffic.Now() - healed})
				return nil
			}
			f.Probes = append(f.Probes, p)
		}
	}
	return nil
}

func (r *run) listProbeTargets(ctx context.Context) ([]probeTarget, error) {
	var all []probeTarget
	for _, server := range r.world.Cluster.Servers() {
		all = append(all, probeTarget{name: "through " + server.Name, url: "https://" + server.HTTPAddress() + "/shares/" + r.traffic.AccessRuleShareID()})
	}
	resp, err := r.world.API.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: r.traffic.AccessRuleShareID()})
	for _, replica := range resp.GetShare().GetReplicas() {
		for _, location := range replica.GetLocations() {
			all = append(all, probeTarget{name: "the standby on " + replica.GetNode(), url: location.GetUrl(), readOnly: true})
		}
	}
	return all, err
}

func (r *run) tryReadAndWrite(ctx context.Context, url, source string) (read, write bool, err error) {
	files, err := dav.New(dav.Config{URL: url, CA: r.api.CA, Timeout: 20 * time.Second, Source: netip.MustParseAddr(source)})
	if err != nil {
		return false, false, err
	}
	defer files.Close()
	_, err = files.List(ctx)
	if read, err = wasAccessAllowed(err); err != nil {
		return read, false, err
	}
	err = files.Put(ctx, "probe", strings.NewReader("x"), 1)
	write, err = wasAccessAllowed(err)
	return read, write, err
}

// wasAccessAllowed interprets the result of a request. HTTP 401 and 403 mean that access is denied,
// and any other failure is returned as an error.
func wasAccessAllowed(err error) (bool, error) {
	switch dav.StatusOf(err) {
	case http.StatusForbidden, http.StatusUnauthorized:
		return false, nil
	}
	return err == nil, err
}
