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

// Account holds an SMB user's login. Samba has one password per name across all shares.
type Account struct {
	Name, Password string
	// UID is the user ID; 0 derives it from Name.
	UID uint32
	// NTHash is the hash of the password, if Password is empty.
	NTHash [16]byte
	// groups has the names of the user's groups, separated by spaces. Samba reads them at the login,
	// so a change replaces the account, as a new password does.
	groups string
}

// accessList lists who may use an export: users with passwords, users and groups of a domain, or
// all clients from certain networks.
type accessList struct {
	readers, writers             []Account
	domainReaders, domainWriters []string
	hosts                        []netip.Prefix
	// hostsWrite grants write access to all hosts. Samba has no per-host access level.
	hostsWrite bool
	// admins and homeOwners are also in readers or writers.
	admins, homeOwners []Account
	// isAdministered is set if a rule has one of their levels, even that of an empty group.
	isAdministered bool
}

// buildAccessList converts access rules. It returns cairn.ErrNotSupported for rules that Samba
// cannot enforce, cairn.ErrInvalid for malformed rules, and any error from Config.Account.
func (c Config) buildAccessList(rules []cairn.AccessRule, readOnly bool) (a accessList, err error) {
	var hosts []cairn.AccessRule
	var hasGroups bool
	for _, rule := range rules {
		a.isAdministered = a.isAdministered || !rule.State.Denied() && (rule.IsAdmin || rule.HasHome)
		switch {
		case rule.State.Denied():
		case rule.Kind == cairn.AccessGroup: // Each of its users has a rule.
			hasGroups = true
		case rule.Kind == cairn.AccessIP:
			hosts = append(hosts, rule)
		case (rule.Kind == cairn.AccessUser || rule.Kind == cairn.AccessDomain) && rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW:
			return a, fmt.Errorf("access rule %s: level %q is not rw or ro: %w", rule.ID, rule.Level, cairn.ErrInvalid)
		case rule.Kind == cairn.AccessUser:
			account, err := c.Account(rule)
			if err != nil {
				return a, fmt.Errorf("access rule %s: %w", rule.ID, err)
			}
			account.groups = strings.Join(rule.Groups, " ")
			a.addUser(account, rule, rule.Level == cairn.AccessRW && !readOnly)
		case rule.Kind == cairn.AccessDomain:
			if err := checkDomainName(rule.Who); err != nil {
				return a, fmt.Errorf("access rule %s: %w", rule.ID, err)
			}
			if rule.Level == cairn.AccessRW && !readOnly {
				a.domainWriters = append(a.domainWriters, rule.Who)
			} else {
				a.domainReaders = append(a.domainReaders, rule.Who)
			}
		default:
			return a, fmt.Errorf("access rule %s: SMB identifies clients by password or address; use a user or an ip rule: %w", rule.ID, cairn.ErrNotSupported)
		}
	}
	writers, readers, err := record.Networks(hosts, readOnly)
	switch {
	case err != nil:
		return a, err
	case len(hosts) > 0 && len(a.readers)+len(a.writers) > 0:
		return a, fmt.Errorf("a share over SMB has either user rules or ip rules, which need no password; remove those of one kind: %w", cairn.ErrNotSupported)
	case len(a.domainNames()) > 0 && len(hosts)+len(a.accounts()) > 0:
		return a, fmt.Errorf("a share over SMB with domain rules has no user or ip rules; remove those of one kind: %w", cairn.ErrNotSupported)
	case hasGroups && len(hosts)+len(a.domainNames()) > 0:
		return a, fmt.Errorf("a share over SMB with group rules has no ip or domain rules; remove those of one kind: %w", cairn.ErrNotSupported)
	case len(writers) > 0 && len(readers) > 0:
		return a, fmt.Errorf("all ip rules of a share over SMB must have the same level: %w", cairn.ErrNotSupported)
	}
	a.hosts, a.hostsWrite = slices.Concat(writers, readers), len(writers) > 0
	return a, nil
}

// includes reports whether this list grants every client of the other list the same access.
func (a accessList) includes(other accessList) bool {
	return a.hostsWrite == other.hostsWrite && containsAll(a.readers, other.readers) && containsAll(a.writers, other.writers) && containsAll(a.hosts, other.hosts) &&
		containsAll(a.domainReaders, other.domainReaders) && containsAll(a.domainWriters, other.domainWriters) &&
		containsAll(a.admins, other.admins) && containsAll(other.admins, a.admins)
}

// hasSameKind reports whether both lists need the same smb.conf parameters. A process that reloads a
// share in use keeps the parameters that the new section omits.
func (a accessList) hasSameKind(other accessList) bool {
	return a.hostsWrite == other.hostsWrite && (len(a.hosts) > 0) == (len(other.hosts) > 0) &&
		(len(a.domainNames()) > 0) == (len(other.domainNames()) > 0) && a.isAdministered == other.isAdministered
}

// compareUsers returns the users who have the same account and level in the next list, and those who
// no longer have their level. Users with only a new password are in neither result, nor are writers
// who become or cease to be administrators.
func (a accessList) compareUsers(next accessList) (unchanged, denied []string) {
	compare := func(before, after []Account) {
		for _, old := range before {
			if slices.Contains(after, old) && slices.Contains(a.admins, old) == slices.Contains(next.admins, old) {
				unchanged = append(unchanged, old.Name)
			} else if !slices.ContainsFunc(after, func(account Account) bool { return account.Name == old.Name }) {
				denied = append(denied, old.Name)
			}
		}
	}
	compare(a.readers, next.readers)
	compare(a.writers, next.writers)
	return slices.DeleteFunc(unchanged, func(user string) bool { return slices.Contains(denied, user) }), denied
}

func containsAll[T comparable](all, some []T) bool {
	return !slices.ContainsFunc(some, func(one T) bool { return !slices.Contains(all, one) })
}

// renderConfig returns the smb.conf lines that admit exactly these clients.
func (a accessList) renderConfig(domain *Domain) string {
	if len(a.hosts) == 0 {
		// When Samba checks a connection again, it starts from that connection's level. So only a read
		// list, here the group Everyone, reveals that a user is no longer in the write list.
		return fmt.Sprintf("\tvalid users = %s\n\tread list = S-1-1-0\n\twrite list = %s\n",
			formatUserList(a.accounts())+domain.formatNames(a.domainNames()), formatUserList(a.writers)+domain.formatNames(a.domainWriters)) +
			a.renderAdministration()
	}
	var hosts []string
	for _, network := range a.hosts {
		hosts = append(hosts, formatNetwork(network))
	}
	level := ""
	if a.hostsWrite {
		level = "\tread only = no\n"
	}
	return fmt.Sprintf("\tguest ok = yes\n\tguest only = yes\n%s\thosts deny = ALL\n\thosts allow = %s\n", level, strings.Join(hosts, " "))
}

// placeholderUser matches no user. It keeps "valid users" from being empty, which would admit all
// users.
const placeholderUser = "-"

func formatUserList(accounts []Account) string {
	list := []string{placeholderUser}
	for _, account := range accounts {
		list = append(list, account.Name)
	}
	return strings.Join(list, " ")
}

// formatNetwork formats a network for "hosts allow" (see Samba's lib/util/access.c). Samba would
// parse a three-digit prefix length as an address, so IPv6 networks use a mask.
func formatNetwork(network netip.Prefix) string {
	if network.Addr().Is4() || network.IsSingleIP() {
		return strings.TrimSuffix(network.String(), "/128")
	}
	mask := net.IP(net.CIDRMask(network.Bits(), network.Addr().BitLen())).String()
	return network.Addr().String() + "/" + mask
}

func (a accessList) accounts() []Account { return slices.Concat(a.readers, a.writers) }

func (a accessList) domainNames() []string { return slices.Concat(a.domainReaders, a.domainWriters) }
