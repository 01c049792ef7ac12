package node

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// reloadable lists the keys that a running server applies on reload. All others need a restart.
var reloadable = []string{
	"log.level", "https.names", "https.certificate", "https.key", "zone", "labels", "unlock_command", "pool.reserved_percent", "pool.over_subscription_percent",
}

// Reload applies the reloadable keys of a new configuration and rereads the certificate files. It
// logs the changed keys that need a restart in one line.
func (n *Node) Reload(next Config) {
	customCert, err := next.HTTPS.Load()
	if err != nil {
		n.logger.Error("configuration was not reloaded; the server continues with the old one", "error", err)
		return
	}
	before := n.live.Load()
	var applied, needRestart []string
	for _, key := range changedConfigKeys("", reflect.ValueOf(*before), reflect.ValueOf(next)) {
		if slices.Contains(reloadable, key) {
			applied = append(applied, key)
		} else {
			needRestart = append(needRestart, key)
		}
	}
	merged := *before
	merged.Log.Level, merged.Zone, merged.Labels = next.Log.Level, next.Zone, next.Labels
	merged.UnlockCommand = next.UnlockCommand
	merged.HTTPS.Names, merged.HTTPS.Certificate, merged.HTTPS.Key = next.HTTPS.Names, next.HTTPS.Certificate, next.HTTPS.Key
	merged.Pools = slices.Clone(before.Pools)
	for i := range merged.Pools {
		if p := next.findPool(merged.Pools[i].Name); p != nil {
			merged.Pools[i].ReservedPercent, merged.Pools[i].OverSubscriptionPercent = p.ReservedPercent, p.OverSubscriptionPercent
		}
	}
	n.live.Store(&merged)
	n.credentials.custom.Store(customCert)
	n.member.SetHosts(merged.Hosts())
	if level, err := merged.Log.level(); err == nil && n.level != nil {
		n.level.Set(level)
	}
	n.requestNodeRepublish()
	n.lock.CheckSoon()
	if len(needRestart) > 0 {
		n.logger.Warn("configuration was reloaded; some changes need a restart", "changed", strings.Join(applied, ", "), "need_restart", strings.Join(needRestart, ", "))
		return
	}
	n.logger.Info("configuration and certificates were reloaded", "changed", strings.Join(applied, ", "))
}

// requestNodeRepublish makes the node publish its addresses and pools to the cluster again.
func (n *Node) requestNodeRepublish() { n.core.Republish() }

// findPool returns the pool with the given name, or nil.
func (c *Config) findPool(name string) *PoolConfig {
	i := slices.IndexFunc(c.Pools, func(p PoolConfig) bool { return p.Name == name })
	if i < 0 {
		return nil
	}
	return &c.Pools[i]
}

// changedConfigKeys lists the keys whose values differ, each once. Pools are matched by name.
func changedConfigKeys(prefix string, a, b reflect.Value) (keys []string) {
	if a.Kind() != reflect.Struct {
		if reflect.DeepEqual(a.Interface(), b.Interface()) {
			return nil
		}
		return []string{prefix}
	}
	for i := range a.NumField() {
		if !a.Type().Field(i).IsExported() {
			continue
		}
		if a.Type().Field(i).Anonymous {
			keys = append(keys, changedConfigKeys(prefix, a.Field(i), b.Field(i))...)
			continue
		}
		key := strings.TrimPrefix(fmt.Sprintf("%s.%s", prefix, a.Type().Field(i).Tag.Get("toml")), ".")
		x, y := a.Field(i), b.Field(i)
		if pools, ok := x.Interface().([]PoolConfig); ok {
			keys = append(keys, changedPoolKeys(key, pools, y.Interface().([]PoolConfig))...)
			continue
		}
		keys = append(keys, changedConfigKeys(key, x, y)...)
	}
	return keys
}

func changedPoolKeys(key string, a, b []PoolConfig) (keys []string) {
	same := func(x, y PoolConfig) bool { return x.Name == y.Name }
	if !slices.EqualFunc(a, b, same) {
		return []string{key}
	}
	for i := range a {
		for _, changed := range changedConfigKeys(key, reflect.ValueOf(a[i]), reflect.ValueOf(b[i])) {
			if !slices.Contains(keys, changed) {
				keys = append(keys, changed)
			}
		}
	}
	return keys
}
