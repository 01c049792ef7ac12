package fsm

import "github.com/cairn-storage/cairn"

// localDiskLimitsVersion is the command version from which the local disk of a synchronous volume
// enforces rate limits, for targets and file systems outside the server.
const localDiskLimitsVersion = 11

func hasServerRateLimit(t *cairn.ShareType) bool {
	return t.Specs[cairn.SpecConsumer] != cairn.ConsumerFrontEnd && (t.Specs[cairn.SpecOperations] != "" || t.Specs[cairn.SpecBytes] != "")
}

// hasUnenforceableRateLimit reports whether the type limits a volume whose requests would not pass
// through the server.
func (v *View) hasUnenforceableRateLimit(protocol cairn.Protocol, t *cairn.ShareType) bool {
	hasLocalDisk := t.Replication == cairn.ReplicationSync && v.hasVersion(localDiskLimitsVersion)
	return hasServerRateLimit(t) && !protocol.Traits().Paced && !hasLocalDisk
}

// unenforceableRateLimitAdvice names the types that can limit a volume over any protocol.
func (v *View) unenforceableRateLimitAdvice(protocol cairn.Protocol) string {
	const advice = "use nbd, or a type with consumer=front-end, which leaves it to the hosts"
	if !v.hasVersion(localDiskLimitsVersion) || protocol.Traits().BypassesFilter {
		return "cannot enforce; " + advice
	}
	return "enforces only with replication_type=sync; add that, " + advice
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
