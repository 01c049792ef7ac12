package nodedomain

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

// maxFileBytes limits what is read of the password file and of resolv.conf.
const maxFileBytes = 64 << 10

// computerPattern matches the names that are valid both in NetBIOS and in DNS.
var computerPattern = regexp.MustCompile(`^[A-Za-z]([A-Za-z0-9-]{0,13}[A-Za-z0-9])?$`)

// Settings is the operator's description of the membership.
type Settings struct {
	cairn.Directory        // Without DNS, the machine's name servers are used.
	Computer        string // the name of the machine account
	PasswordFile    string
	Leave           bool // delete the machine account instead of creating it
}

// Validate checks the settings without reading any file.
func (s Settings) Validate() error {
	if !computerPattern.MatchString(s.Computer) {
		return fmt.Errorf("computer %.80q: want at most 15 letters, digits and inner hyphens, starting with a letter: %w", s.Computer, cairn.ErrInvalid)
	}
	return s.newService("").Validate()
}

func (s Settings) newService(password string) directory.Service {
	return directory.Service{Kind: cairn.SecurityActiveDirectory, Directory: s.Directory, Password: password}
}

// directoryConfig completes the settings with the machine's current name servers.
func (s Settings) directoryConfig(password string, identity []byte) (directory.Config, error) {
	service := s.newService(password)
	if len(service.DNS) == 0 {
		text, err := readFile("/etc/resolv.conf")
		if err != nil {
			return directory.Config{}, fmt.Errorf("name servers: %w", err)
		}
		service.DNS = parseNameServers(text)
	}
	return directory.Config{Services: []directory.Service{service}, Identity: identity}, nil
}

// parseNameServers returns the name servers in resolv.conf(5), except those with an IPv6 zone.
func parseNameServers(text string) (list []string) {
	for line := range strings.Lines(text) {
		if fields := strings.Fields(line); len(fields) >= 2 && fields[0] == "nameserver" {
			if address, err := netip.ParseAddr(fields[1]); err == nil && address.Zone() == "" {
				list = append(list, fields[1])
			}
		}
	}
	return list
}

func (s Settings) readPassword() (string, error) {
	text, err := readFile(s.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("password_file: %w", err)
	}
	return strings.TrimRight(text, "\r\n"), nil
}

func readFile(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	return string(text), err
}
