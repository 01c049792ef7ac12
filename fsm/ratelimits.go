package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// localDiskLimitsVersion is the command version from which a local disk enforces rate limits, for
// targets and file systems outside the server.
const localDiskLimitsVersion = 11

// A SCSI or NVMe host resets its disk if a request waits for 30 s, and then sends the same queue again.
// At these rates for each host, the longest queue of NVMe, 508 requests of 256 KiB, drains in 26 s.
const (
	minOperationsPerHost = 20
	minBytesPerHost      = 5 << 20
)

func hasServerRateLimit(t *cairn.ShareType) bool {
	return t.Specs[cairn.SpecConsumer] != cairn.ConsumerFrontEnd && (t.Specs[cairn.SpecOperations] != "" || t.Specs[cairn.SpecBytes] != "")
}

// hasUnenforceableRateLimit reports whether the type limits a volume whose requests some node would
// not pass through its server.
func (v *View) hasUnenforceableRateLimit(protocol cairn.Protocol, t *cairn.ShareType) bool {
	return hasServerRateLimit(t) && !protocol.Traits().Paced && !v.hasVersion(localDiskLimitsVersion)
}

// rateLimitMismatch returns why the pool's node cannot enforce the limits of a volume, or "".
func (f *Fit) rateLimitMismatch(_ *cairn.Node, p *cairn.Pool) string {
	if !f.Protocol.Traits().ExportsWholeDevice || !hasServerRateLimit(f.Type) || slices.Contains(p.Capabilities, cairn.CapLocalDisk) {
		return ""
	}
	return "its node cannot limit operations or bytes per second over " + string(f.Protocol) + "; it needs the kernel module nbd, and CONFIG_INET_DIAG_DESTROY, unless the type has consumer=front-end"
}

// checkRateLimit rejects a type whose limits would harm the share's clients, or those of other shares.
func (v *View) checkRateLimit(s *cairn.Share, t *cairn.ShareType) error {
	switch traits := s.Protocol.Traits(); {
	case !hasServerRateLimit(t) || !v.hasVersion(localDiskLimitsVersion):
		return nil
	case s.DefersSyncs:
		return wrapf(cairn.ErrPrecondition, "%s: type %s limits operations or bytes per second, which would delay the syncs of durability flush; use durability always, or a type without limits", s.Ref(), t.Name)
	case traits.ExportsWholeDevice && t.MultiAttach() && t.Replication != cairn.ReplicationSync:
		return wrapf(cairn.ErrNotSupported, "%s: type %s has limits and multiattach, so a restart would lose the SCSI reservations that fence its hosts; add replication_type=sync", s.Ref(), t.Name)
	}
	return v.checkRateServesHosts(s, t, "")
}

// checkLimitHasOwnServer rejects a limit for an NFS share that has no server of its own. Its waiting
// requests would use up the threads that serve other shares. Only a service address gets such a
// server, and only for the share itself.
func (v *View) checkLimitHasOwnServer(s *cairn.Share, t *cairn.ShareType, hasAddress, mountsSnapshot bool) error {
	const why = "%s: type %s limits operations or bytes per second, which would stall the other shares of a common NFS server; "
	switch {
	case s.Protocol != cairn.ProtocolNFS || !hasServerRateLimit(t) || !v.hasVersion(localDiskLimitsVersion) || s.Deleted():
	case s.Network != "":
		return wrapf(cairn.ErrNotSupported, why+"in a share network, use smb or a type without limits", s.Ref(), t.Name)
	case !hasAddress || !t.OffersServiceAddress(s.Protocol):
		return wrapf(cairn.ErrPrecondition, why+"the share needs failover=auto and a service address", s.Ref(), t.Name)
	case mountsSnapshot:
		return wrapf(cairn.ErrNotSupported, why+"its snapshots cannot be mounted, so use a clone", s.Ref(), t.Name)
	}
	return nil
}

// checkRateServesHosts rejects limits at which the queues of the volume's hosts, and that of the added
// one, cannot drain within their timeouts. Hosts of NBD have none.
func (v *View) checkRateServesHosts(s *cairn.Share, t *cairn.ShareType, added string) error {
	if !s.Protocol.Traits().Initiators {
		return nil
	}
	hosts := int64(0)
	for rule := range v.RulesOf(s.ID, "") {
		if t.MultiAttach() && rule.Who != added && !rule.State.Denied() {
			hosts++
		}
	}
	if added != "" || hosts == 0 {
		hosts++
	}
	rate, needed := cairn.RateOf(t.Specs, cairn.ConsumerBackEnd), cairn.Rate{Operations: hosts * minOperationsPerHost, Bytes: hosts * minBytesPerHost}
	if rate.Operations != 0 && rate.Operations < needed.Operations || rate.Bytes != 0 && rate.Bytes < needed.Bytes {
		return wrapf(cairn.ErrPrecondition, "%s: the limits of type %s are so low that hosts of %s would time out; for this number of hosts (%d), use at least %s=%d and %s=%s",
			s.Ref(), t.Name, s.Protocol.Traits().Title, hosts, cairn.SpecOperations, needed.Operations, cairn.SpecBytes, cairn.FormatSize(needed.Bytes))
	}
	return nil
}

// checkShareRateLimit rejects a type that limits file shares, unless they are on volumes.
func (v *View) checkShareRateLimit(t *cairn.ShareType) error {
	switch {
	case t.Format != cairn.FormatFiles || !hasServerRateLimit(t):
	case !v.hasVersion(localDiskLimitsVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: file shares can have limits of operations or bytes per second when every node is upgraded", t.Name)
	case !t.PutsFilesOnVolume():
		return wrapf(cairn.ErrInvalid, "type %s: limits of operations or bytes per second need replication_type=%s for file shares; for one replica, add %s=1 and %s=1",
			t.Name, cairn.ReplicationSync, cairn.SpecMinCopies, cairn.SpecDefaultReplicas)
	}
	return nil
}
