package samba

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/drivers/record"
)

const (
	// userMapFile maps plain names to logins. Each service address has one, with it as a suffix.
	userMapFile = "usermap"
	// maxUserMapLine is the size of Samba's buffer (map_username in source3/auth/user_util.c).
	maxUserMapLine = 510
	// guestFilePrefix, followed by a client's address, names a part of smb.conf for that client.
	guestFilePrefix = "guest."
	// minListedBits is the prefix length of the largest network whose addresses get such files.
	minListedBits = 24

	admitAnyLogin = "\tmap to guest = Bad Password\n"
	admitNoGuest  = "\tmap to guest = Never\n"
)

// loginFiles holds the contents of the user maps and the guest files, by name.
type loginFiles map[string]string

// write writes a file unless it has the text already.
func (l *loginFiles) write(dir, name, text string) error {
	if old, exists := (*l)[name]; exists && old == text {
		return nil
	}
	if err := record.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
		return err
	}
	if *l == nil {
		*l = make(loginFiles)
	}
	(*l)[name] = text
	return nil
}

// renderUserMap lets the users of the services log in without their project. It omits a name that
// belongs to several logins. The caller holds e.mu.
func (e *Exporter) renderUserMap(services map[string]service) string {
	if e.domain != nil {
		return "" // A domain's user whose name is mapped would lose the domain's groups.
	}
	logins := make(map[string]string) // by plain name; "" if it is ambiguous
	for _, s := range services {
		for _, account := range s.access.accounts() {
			plain := account.Name
			if parts := strings.Split(account.Name, "+"); len(parts) > 1 {
				plain = parts[1]
			}
			if other, isTaken := logins[plain]; isTaken && other != account.Name {
				logins[plain] = ""
			} else {
				logins[plain] = account.Name
			}
		}
	}
	var text strings.Builder
	for _, plain := range slices.Sorted(maps.Keys(logins)) {
		login := logins[plain]
		if line := fmt.Sprintf("!%s = %s\n", login, plain); login != "" && login != plain && len(line) <= maxUserMapLine {
			text.WriteString(line)
		}
	}
	return text.String()
}

// guestNetworks returns the networks of all ip rules.
func guestNetworks(services map[string]service) (networks []netip.Prefix) {
	for _, s := range services {
		networks = append(networks, s.access.hosts...)
	}
	return networks
}

// listGuests returns the addresses of the networks, and false if there are too many. Samba has other
// spellings of IPv6 addresses than Go, so those are never listed.
func listGuests(networks []netip.Prefix) (guests map[netip.Addr]bool, isListed bool) {
	const maxGuests = 4096
	guests = make(map[netip.Addr]bool)
	for _, network := range networks {
		if !network.Addr().Is4() || network.Bits() < minListedBits || len(guests) > maxGuests {
			return nil, false
		}
		for addr := network.Addr(); network.Contains(addr); addr = addr.Next() {
			guests[addr] = true
		}
	}
	return guests, len(guests) <= maxGuests
}

// renderGuestSettings returns the lines of smb.conf that turn the failed login of an ip rule's client
// into a guest session. Other clients should get an error, so that they ask for the password again.
func renderGuestSettings(dir string, services map[string]service) string {
	switch guests, isListed := listGuests(guestNetworks(services)); {
	case !isListed:
		return admitAnyLogin
	case len(guests) == 0:
		return admitNoGuest
	}
	return "\tmap to guest = Bad User\n\tinclude = " + filepath.Join(dir, guestFilePrefix) + "%I\n"
}

// renderAnonymousSettings hides the users from clients without a password. That also hides the
// shares, so it is off if guests have some to browse.
func renderAnonymousSettings(services map[string]service) string {
	for _, s := range services {
		if s.isSingleProject && len(s.access.hosts) > 0 {
			return "\trestrict anonymous = 0\n"
		}
	}
	return "\trestrict anonymous = 1\n"
}

// writeLoginFiles writes the user map and the guest files of smb.conf. The caller holds e.mu.
func (e *Exporter) writeLoginFiles() error {
	// A node's own addresses offer the shares of all projects, so plain names are the default project's.
	ofOneProject := maps.Clone(e.services)
	maps.DeleteFunc(ofOneProject, func(_ string, s service) bool { return !s.isSingleProject })
	if err := e.logins.write(e.server.dir, userMapFile, e.renderUserMap(ofOneProject)); err != nil {
		return err
	}
	guests, _ := listGuests(guestNetworks(e.services))
	for addr := range guests {
		if err := e.logins.write(e.server.dir, guestFilePrefix+addr.String(), admitAnyLogin); err != nil {
			return err
		}
	}
	for name := range e.logins {
		if addr, err := netip.ParseAddr(strings.TrimPrefix(name, guestFilePrefix)); err != nil || guests[addr] {
			continue
		}
		if err := os.Remove(filepath.Join(e.server.dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		delete(e.logins, name)
	}
	return nil
}

// writeAddressLogins writes the user map of a service address, and returns the address's global
// settings for logins. The caller holds e.mu.
func (e *Exporter) writeAddressLogins(addr netip.Addr, services map[string]service) (string, error) {
	name, guests := userMapFile+"."+addr.String(), admitNoGuest
	if len(guestNetworks(services)) > 0 {
		guests = admitAnyLogin
	}
	return guests + "\tusername map = " + filepath.Join(e.server.dir, name) + "\n", e.logins.write(e.server.dir, name, e.renderUserMap(services))
}
