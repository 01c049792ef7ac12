package node

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// hasSameEffect reports whether two settings of a protocol configure the same server, although one may
// specify a default that the other omits. Either may be nil.
func hasSameEffect(a, b *cairn.Setting) bool {
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	defaults := protocolDefaults()
	valueOf := func(s *cairn.Setting, key string) string {
		value := cmp.Or(s.Values[key], strings.Trim(defaults[s.Section+"."+key], `["]`))
		if length, err := time.ParseDuration(value); err == nil {
			return length.String()
		}
		return value
	}
	differs := func(key string) bool {
		return valueOf(a, key) != valueOf(b, key) && !slices.Contains(blockServers()[cairn.Protocol(a.Section)].liveKeys, key)
	}
	return !slices.ContainsFunc(slices.AppendSeq(slices.Collect(maps.Keys(a.Values)), maps.Keys(b.Values)), differs)
}

// protocolDefaults is like documentedDefaults, for the settings of the cluster.
func protocolDefaults() map[string]string {
	defaults := documentedDefaults()
	defaults["nfs.server"] = NFSGanesha
	for protocol, server := range blockServers() {
		for key, value := range server.clusterDefaults {
			defaults[string(protocol)+"."+key] = value
		}
	}
	return defaults
}
