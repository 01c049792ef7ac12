package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findFencedRule returns the former attachment of a fenced host, with its secret. An empty host
// selects the only fenced one, unless another host is attached.
func (s *Server) findFencedRule(v *fsm.View, volume *cairn.Share, host string) (cairn.AccessRule, error) {
	for _, f := range volume.FencedHosts {
		isOther := func(r *cairn.AccessRule) bool { return r.ID != f.Rule }
		if f.Host == host || host == "" && len(volume.FencedHosts) == 1 && !slices.ContainsFunc(slices.Collect(v.RulesOf(volume.ID, "")), isOther) {
			_, secret := s.attachmentSecret(f.Rule)
			return cairn.AccessRule{
				ID: f.Rule, Share: volume.ID, Kind: cairn.AccessHost, Who: f.Host, Level: f.Level, Secret: secret,
				Initiator: f.Initiator, Consumer: f.Consumer, HasNodeAddress: f.HasNodeAddress, Network: f.Network, Portals: strings.Fields(f.Portals),
			}, nil
		}
	}
	return cairn.AccessRule{}, fmt.Errorf("%s: host %s is not fenced: %w", volume.Ref(), quoteTruncated(host), cairn.ErrNotFound)
}

func fencedHostsPB(volume *cairn.Share) (all []*pb.Attachment) {
	for _, f := range volume.FencedHosts {
		all = append(all, &pb.Attachment{
			Id: string(f.Rule), Volume: string(volume.ID), Host: f.Host, Level: string(f.Level), State: "fenced",
			CreatedAt: formatTimestamp(f.Since), Initiator: f.Initiator, Consumer: f.Consumer,
		})
	}
	return all
}

func (q *explainer) explainFencedHosts(f *facts, s *cairn.Share) {
	for _, fenced := range s.FencedHosts {
		f.addLine("fenced", "host %s may have lost writes %s ago; stop what uses the volume there, and then: cairn volume reattach %s --host %s --project %s",
			fenced.Host, q.formatAge(fenced.Since), s.Name, fenced.Host, s.Project)
		f.addLine("fenced", "if host %s no longer needs the volume: cairn volume detach %s --host %s --project %s", fenced.Host, s.Name, fenced.Host, s.Project)
	}
}
