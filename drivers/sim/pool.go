package sim

import (
	"maps"
	"slices"
	"strconv"
	"strings"
)

// importedPools returns the imported pools, sorted by name.
func (z *ZFS) importedPools() []*pool {
	var pools []*pool
	for _, name := range slices.Sorted(maps.Keys(z.pools)) {
		if p := z.pools[name]; p.exported == nil {
			pools = append(pools, p)
		}
	}
	return pools
}

// selectPools returns the named pools, or all if names is empty. It warns about missing ones.
func (z *ZFS) selectPools(c *call, names []string) []*pool {
	if len(names) == 0 {
		return z.importedPools()
	}
	for _, name := range names {
		if p := z.pools[name]; p == nil || p.exported != nil {
			c.warn("cannot open '%s': no such pool", name)
		}
	}
	pools := slices.DeleteFunc(z.importedPools(), func(p *pool) bool { return !slices.Contains(names, p.name) })
	if len(pools) > 0 {
		c.code = 0 // zpool succeeds if it finds at least one pool.
	}
	return pools
}

// rawSize returns the pool's size including the space that ZFS reserves for itself.
func (p *pool) rawSize() int64 { return p.size + max(p.size/31, 128<<20) }

// poolProperty returns the value of a zpool property.
func (z *ZFS) poolProperty(p *pool, name string) (value, error) {
	used := func() int64 { return z.usedBytes(z.datasets[p.name]) }
	switch name {
	case "name":
		return value{p.name, "-"}, nil
	case "guid":
		return value{strconv.FormatUint(p.guid, 10), "-"}, nil
	case "size":
		return value{strconv.FormatInt(p.rawSize(), 10), "-"}, nil
	case "allocated", "alloc":
		return value{strconv.FormatInt(used(), 10), "-"}, nil
	case "free":
		return value{strconv.FormatInt(p.rawSize()-used(), 10), "-"}, nil
	case "capacity":
		return value{strconv.FormatInt(used()*100/p.rawSize(), 10), "-"}, nil
	case "health":
		if p.suspended {
			return value{"SUSPENDED", "-"}, nil
		}
		return value{"ONLINE", "-"}, nil
	case "readonly":
		return value{"off", "-"}, nil
	case "altroot", "comment":
		return value{"-", "default"}, nil
	case "ashift":
		return value{"0", "default"}, nil
	case "failmode":
		return value{"wait", "default"}, nil
	}
	return value{}, notSimulatedError("pool property %q", name)
}

func (z *ZFS) runPoolList(c *call) error {
	if !c.hasFlag('H') || !c.hasFlag('p') || !c.hasFlag('o') {
		return notSimulatedError("zpool list without -H, -p and -o")
	}
	for _, p := range z.selectPools(c, c.args) {
		var fields []string
		for name := range strings.SplitSeq(c.flagValue('o', ""), ",") {
			v, err := z.poolProperty(p, name)
			if err != nil {
				return err
			}
			fields = append(fields, v.value)
		}
		c.stdout.WriteString(strings.Join(fields, "\t") + "\n")
	}
	return nil
}

func (z *ZFS) runPoolGet(c *call) error {
	if !c.hasFlag('H') || !c.hasFlag('p') {
		return notSimulatedError("zpool get without -H and -p")
	}
	for _, p := range z.selectPools(c, c.args[1:]) {
		for name := range strings.SplitSeq(c.args[0], ",") {
			v, err := z.poolProperty(p, name)
			if err != nil {
				return err
			}
			var fields []string
			for field := range strings.SplitSeq(c.flagValue('o', "name,property,value,source"), ",") {
				text, ok := map[string]string{"name": p.name, "property": name, "value": v.value, "source": v.source}[field]
				if !ok {
					return notSimulatedError("column %q of zpool get", field)
				}
				fields = append(fields, text)
			}
			c.stdout.WriteString(strings.Join(fields, "\t") + "\n")
		}
	}
	return nil
}

func (z *ZFS) runPoolStatus(c *call) error {
	if len(c.args) == 0 || len(z.selectPools(c, c.args)) > 0 {
		return notSimulatedError("the human-readable output of zpool status")
	}
	return nil
}

// runCatKstat simulates cat of a pool's state file in /proc, which needs no privileges.
func (z *ZFS) runCatKstat(c *call) error {
	name, ok := strings.CutPrefix(c.args[0], "/proc/spl/kstat/zfs/")
	name, state := strings.CutSuffix(name, "/state")
	if !ok || !state || len(c.args) != 1 {
		return notSimulatedError("%s", c.cmd)
	}
	p := z.pools[name]
	if p == nil || p.exported != nil {
		return newToolError("cat: %s: No such file or directory", c.args[0])
	}
	health, err := z.poolProperty(p, "health")
	c.stdout.WriteString(health.value + "\n")
	return err
}

// runPoolSync simulates "zpool sync". It has nothing to flush, because the simulator accounts for
// writes immediately.
func (z *ZFS) runPoolSync(c *call) error {
	for _, p := range z.selectPools(c, c.args) {
		if p.suspended {
			return notSimulatedError("zpool sync of a suspended pool, which blocks forever")
		}
	}
	return nil
}
