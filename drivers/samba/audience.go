package samba

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// Account is what a user logs in as. Samba knows one password for each name, whatever share it is for.
type Account struct {
	Name, Password string
	// UID is the user ID; 0 derives it from Name.
	UID uint32
}

// audience is who may use an export: users with a password, or everybody who comes from some networks.
type audience struct {
	readers, writers []Account
	hosts            []netip.Prefix
	// hostsWrite is the level of all hosts: Samba does not have one for each.
	hostsWrite bool
}

// audienceOf reads access rules. Errors: those of Config.Account; cairn.ErrNotSupported for rules that Samba cannot hold clients to, and
// cairn.ErrInvalid for what is no rule.
func (c Config) audienceOf(rules []cairn.AccessRule, readOnly bool) (a audience, err error) {
	var hosts []cairn.AccessRule
	for _, rule := range rules {
		switch {
		case rule.State.Denied():
		case rule.Kind == cairn.AccessIP:
			hosts = append(hosts, rule)
		case rule.Kind == cairn.AccessUser && rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW:
			return a, fmt.Errorf("access rule %s: level %q is not rw or ro: %w", rule.ID, rule.Level, cairn.ErrInvalid)
		case rule.Kind == cairn.AccessUser:
			account, err := c.Account(rule)
			if err != nil {
				return a, fmt.Errorf("access rule %s: %w", rule.ID, err)
			}
			if rule.Level == cairn.AccessRW && !readOnly {
				a.writers = append(a.writers, account)
			} else {
				a.readers = append(a.readers, account)
			}
		default:
			return a, fmt.Errorf("access rule %s: SMB knows clients by a password or by their address; use a user or an ip rule: %w", rule.ID, cairn.ErrNotSupported)
		}
	}
	writers, readers, err := record.Networks(hosts, readOnly)
	switch {
	case err != nil:
		return a, err
	case len(hosts) > 0 && len(a.readers)+len(a.writers) > 0:
		return a, fmt.Errorf("a share over SMB has either user rules or ip rules, which need no password; remove those of one kind: %w", cairn.ErrNotSupported)
	case len(writers) > 0 && len(readers) > 0:
		return a, fmt.Errorf("all ip rules of a share over SMB must have the same level: %w", cairn.ErrNotSupported)
	}
	a.hosts, a.hostsWrite = slices.Concat(writers, readers), len(writers) > 0
	return a, nil
}

// includes reports whether everybody in the other one may do the same in this one.
func (a audience) includes(other audience) bool {
	return a.hostsWrite == other.hostsWrite && contains(a.readers, other.readers) && contains(a.writers, other.writers) && contains(a.hosts, other.hosts)
}

func contains[T comparable](all, some []T) bool {
	return !slices.ContainsFunc(some, func(one T) bool { return !slices.Contains(all, one) })
}

// lines are the part of smb.conf that lets them in, and nobody else.
func (a audience) lines() string {
	if len(a.hosts) == 0 {
		return fmt.Sprintf("\tvalid users = %s\n\twrite list = %s\n", names(a.accounts()), names(a.writers))
	}
	var hosts []string
	for _, network := range a.hosts {
		hosts = append(hosts, hostsOf(network))
	}
	level := ""
	if a.hostsWrite {
		level = "\tread only = no\n"
	}
	return fmt.Sprintf("\tguest ok = yes\n\tguest only = yes\n%s\thosts deny = ALL\n\thosts allow = %s\n", level, strings.Join(hosts, " "))
}

// nobodyName is no user: an empty list of valid users would let in all.
const nobodyName = "-"

func names(accounts []Account) string {
	list := []string{nobodyName}
	for _, account := range accounts {
		list = append(list, account.Name)
	}
	return strings.Join(list, " ")
}

// hostsOf writes a network as Samba reads it (lib/util/access.c). A length of three digits would be an address there, so IPv6 has its mask.
func hostsOf(network netip.Prefix) string {
	if network.Addr().Is4() || network.IsSingleIP() {
		return strings.TrimSuffix(network.String(), "/128")
	}
	mask := net.IP(net.CIDRMask(network.Bits(), network.Addr().BitLen())).String()
	return network.Addr().String() + "/" + mask
}

func (a audience) accounts() []Account { return slices.Concat(a.readers, a.writers) }
