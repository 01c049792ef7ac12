package cli

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn/cmd/cairn/doctor"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// checkConfiguration prints one line for each problem in a server's configuration. It returns the
// last problem as the command's error instead of printing it.
func (a *App) checkConfiguration(ctx context.Context, path string) error {
	config, configErrs := node.ReadConfig(path)
	var problems []string
	for _, err := range configErrs {
		problems = append(problems, strings.TrimPrefix(formatError(err), "cairn: "))
	}
	if len(problems) == 0 {
		for _, finding := range doctor.Run(ctx, doctor.Server(config)) {
			if finding.Level == doctor.Problem {
				problems = append(problems, finding.Text)
			}
		}
	}
	if len(problems) == 0 {
		a.notef("%s%s is good", node.SupervisorFromEnv(a.Getenv).LinePrefix(a.Stderr, slog.LevelInfo), path)
		return nil
	}
	last := len(problems) - 1
	for _, text := range problems[:last] {
		a.notef("cairn: %s", text)
	}
	return errors.New(problems[last])
}

// packagedConfig is the path where distribution packages install the server's configuration.
const packagedConfig = "/etc/cairn/cairn.toml"

func (a *App) newDoctorCmd() *cobra.Command {
	cmd := a.newLocalCommand(&cobra.Command{
		Use: "doctor", Short: "Find problems on this machine and in its connections to other nodes",
		Example: "  cairn doctor\n  cairn doctor --config n1.toml",
		Long: `Find problems on this machine and in its connections to other nodes. The command checks everything that server --check does,
and also versions of storage tools, kernel modules, limits, disk space, clocks, ports, the MTU between nodes, and
certificates that expire soon.

It changes nothing, and each finding says what to do. To check other nodes, it queries the cluster using the client
configuration in $CAIRN_CONFIG or ~/.config/cairn/config.toml. The exit code is 1 if there is a problem.`,
	}, nil, func(ctx context.Context, config node.Config, _ []string) error {
		findings := doctor.Run(ctx, append(doctor.Server(config), doctor.Machine(config)...))
		return a.printFindings(append(findings, a.checkCluster(ctx, &flags{})...))
	})
	config := cmd.Flag("config")
	config.DefValue = packagedConfig
	if err := config.Value.Set(packagedConfig); err != nil {
		panic(err) // Unreachable: a string flag accepts any value.
	}
	return cmd
}

// printFindings prints all findings and highlights problems. It returns an error if there are any
// problems.
func (a *App) printFindings(findings []doctor.Finding) error {
	table, problems := formatFindings(findings)
	if _, err := a.Stdout.Write(table); err != nil {
		return fmt.Errorf("output: %w", err)
	}
	if problems > 0 {
		return fmt.Errorf("problems found: %d; see the findings above", problems)
	}
	return nil
}

func formatFindings(findings []doctor.Finding) (table []byte, problems int) {
	var out bytes.Buffer
	var rows [][]string
	for _, finding := range findings {
		level := string(finding.Level)
		if finding.Level == doctor.Problem {
			problems++
			level = strings.ToUpper(level)
		}
		rows = append(rows, []string{sanitizeLine(finding.Check), level, sanitizeLine(finding.Text)})
	}
	writeAligned(&out, rows, make([]int, 3))
	return out.Bytes(), problems
}

// checkCluster checks the user's certificate and the connections to all nodes. It queries the
// leader if possible, because only the leader knows the clock offsets.
func (a *App) checkCluster(ctx context.Context, f *flags) []doctor.Finding {
	skipCheck := func(why string) []doctor.Finding {
		return []doctor.Finding{{Check: "other nodes", Level: doctor.Advice, Text: "not checked: " + why}}
	}
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	config, err := a.loadClientConfig(f)
	if err != nil {
		return skipCheck("no client configuration; set CAIRN_CONFIG to a file from cairn cluster init or cairn user create")
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(config.CA)
	var findings []doctor.Finding
	if !isLocalRoot(config) {
		findings = checkUserCertificate(config.Certificate, a.Now())
	}
	status, nodes, err := a.fetchClusterStatusAndNodes(ctx, f, nil)
	if err != nil {
		return append(findings, skipCheck(strings.TrimPrefix(a.formatErrorForHost(err), "cairn: "))...)
	}
	for _, member := range status.GetMembers() {
		if member.GetRole() == "leader" && status.GetAnsweredBy() != status.GetLeader() {
			if asLeader, _, err := a.fetchClusterStatusAndNodes(ctx, f, []string{member.GetAddress()}); err == nil {
				status = asLeader
			}
			break
		}
	}
	ahead := map[string]time.Duration{}
	for _, member := range status.GetMembers() {
		ahead[member.GetNode()] = time.Duration(member.GetClockOffsetMs()) * time.Millisecond
	}
	var all []doctor.Node
	for _, one := range nodes {
		all = append(all, doctor.Node{Name: one.GetName(), Address: one.GetAddress(), HTTP: one.GetHttpAddress(), Ahead: ahead[one.GetName()]})
	}
	return append(findings, doctor.Run(ctx, doctor.Network(all, roots))...)
}

// fetchClusterStatusAndNodes requests the cluster status and the node list from one of the
// addresses, or from any node if there are none.
func (a *App) fetchClusterStatusAndNodes(ctx context.Context, f *flags, addresses []string) (*pb.GetClusterStatusResponse, []*pb.Node, error) {
	config, err := a.loadClientConfig(f)
	if err != nil {
		return nil, nil, err
	}
	if len(addresses) > 0 {
		config.Addresses, config.FixedAddresses = addresses, true
	}
	c, err := a.Dial(config)
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	status, err := c.Cluster().GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
	if err != nil {
		return nil, nil, err
	}
	nodes, err := c.Nodes().ListNodes(ctx, &pb.ListNodesRequest{Read: &pb.Read{Stale: true}})
	return status, nodes.GetNodes(), err
}

// checkUserCertificate warns if the user's certificate expires soon, because only an administrator
// can renew it.
func checkUserCertificate(text []byte, now time.Time) []doctor.Finding {
	const soon = 30 * 24 * time.Hour
	block, _ := pem.Decode(text)
	if block == nil {
		return nil // No finding is needed: the connection check reports an invalid certificate.
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	expiry := certificate.NotAfter
	finding := doctor.Finding{Check: "your certificate", Level: doctor.OK, Text: "valid until " + expiry.Format(time.DateOnly)}
	if expiry.Sub(now) < soon {
		finding.Level, finding.Text = doctor.Advice, "expires on "+expiry.Format(time.DateOnly)+"; an administrator can renew it: cairn user create --help"
	}
	return []doctor.Finding{finding}
}
