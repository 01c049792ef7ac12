package manila

import (
	"cmp"
	"errors"
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// identifierPrefix starts an identifier, which continues with NAME@ADDRESS,ADDRESS. Nothing of an
// unmanaged server remains on its node, so the identifier has what it takes to create it again.
const identifierPrefix = "share-server-"

func serverIdentifier(s *pb.ShareServer) string {
	addresses := make([]string, len(s.GetAddresses()))
	for i, address := range s.GetAddresses() {
		addresses[i], _, _ = strings.Cut(address, "/")
	}
	return identifierPrefix + s.GetName() + "@" + strings.Join(addresses, ",")
}

// failedServers stores the requests to manage a server that Cairn rejected. Manila's clients expect
// a server in the status "manage_error".
const failedServers resource.Documents[failedServer] = "manila.failed-server"

type failedServer struct {
	serverAdoption
	Reason string `json:"reason"`
}

func (names serverNames) failedView(d resource.Document[failedServer]) serverView {
	f := d.Value
	return serverView{
		ID: d.GetId(), Project: d.GetProject(), Status: "manage_error", Host: f.Host, Network: f.Network, NetworkName: cmp.Or(names.networks[f.Network], f.Network),
		CreatedAt: rest.TimeOf(d.GetCreatedAt()), Identifier: f.Identifier, details: map[string]string{"fault": f.Reason},
	}
}

// deleteFailedServer deletes the failed adoption that the route names, after the lookup of a server
// has failed with the given error.
func deleteFailedServer(r *rest.Request, lookup error) error {
	if !errors.Is(lookup, cairn.ErrNotFound) {
		return lookup
	}
	if err := failedServers.Delete(r, r.Param("server")); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return lookup
}

type serverAdoption struct {
	Host       string `json:"host"`
	Network    string `json:"share_network_id"`
	Subnet     string `json:"share_network_subnet_id"`
	Identifier string `json:"identifier"`
	Options    struct {
		Failover string `json:"failover"`
	} `json:"driver_options"`
}

// findServerBackend is like findShareBackend, for a host that must not name a pool.
func findServerBackend(r *rest.Request, host string) (resource.Service, error) {
	if strings.Contains(host, "#") {
		return resource.Service{}, rest.BadRequest("host %.100q: want a back end without a pool, such as node@pool", host)
	}
	return findShareBackend(r, host)
}

// checkIdentifierUnused applies Manila's rule that no identifier contains another, whether it is
// written with dashes or underscores.
func checkIdentifierUnused(r *rest.Request, identifier string) error {
	servers, err := findServers(r, &pb.ListShareServersRequest{Project: rest.AllProjects})
	for _, s := range servers {
		if a, b := strings.ReplaceAll(identifier, "_", "-"), serverIdentifier(s); strings.Contains(a, b) || strings.Contains(b, a) && !strings.HasPrefix(a, identifierPrefix) {
			return rest.BadRequest("identifier %.100q: matches share server %s", identifier, s.GetId())
		}
	}
	return err
}

// resolve returns the network and the node of the new server.
func (a serverAdoption) resolve(r *rest.Request) (_ *pb.ShareNetwork, node string, _ error) {
	if a.Host == "" || a.Network == "" || a.Identifier == "" {
		return nil, "", rest.BadRequest("share_server: want host, share_network_id and identifier")
	}
	n, err := findShareNetwork(r, a.Network)
	if err != nil {
		return nil, "", err
	}
	backend, err := findServerBackend(r, a.Host)
	zone := rest.Nullable(resource.AvailabilityZone(backend.Node.GetZone()))
	switch err = cmp.Or(err, checkColumnLengths(&a.Identifier), checkNetworkNotReset(n), checkNetworkServes(n, zone)); {
	case err != nil:
		return nil, "", err
	case r.Version >= 51 && a.Subnet != "" && a.Subnet != subnetsFor(n, zone)[0].ID:
		return nil, "", rest.BadRequest("subnet %.60q: is not the subnet of the share network for availability zone %s", a.Subnet, zone)
	}
	return n, backend.Node.GetName(), checkIdentifierUnused(r, a.Identifier)
}

func (a serverAdoption) adopt(r *rest.Request, node string) (*pb.ShareServer, error) {
	text, ok := strings.CutPrefix(a.Identifier, identifierPrefix)
	name, addresses, _ := strings.Cut(text, "@")
	if !ok || name == "" {
		return nil, rest.BadRequest("identifier %.100q: want %sNAME, optionally followed by @ and addresses", a.Identifier, identifierPrefix)
	}
	response, err := r.Servers.ManageShareServer(r.Context(), &pb.ManageShareServerRequest{
		Network: a.Network, Node: node, Name: name, Addresses: splitHosts(addresses), Failover: a.Options.Failover,
	})
	return response.GetServer(), err
}

func manageServer(r *rest.Request) (rest.Response, error) {
	var a serverAdoption
	if err := decodeEntity(r, "share_server", &a); err != nil {
		return rest.Response{}, err
	}
	n, node, err := a.resolve(r)
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	names, err := findServerNames(r, n.GetProject())
	if err != nil {
		return rest.Response{}, err
	}
	s, err := a.adopt(r, node)
	switch {
	case err == nil:
		return replyWithServer(http.StatusAccepted, names.view(s))
	case rest.StatusOf(err) != http.StatusBadRequest:
		return rest.Response{}, rest.Remap(err, http.StatusConflict, http.StatusBadRequest)
	}
	d, err := failedServers.Put(r, &pb.Document{Project: n.GetProject()}, failedServer{a, err.Error()})
	if err != nil {
		return rest.Response{}, err
	}
	return replyWithServer(http.StatusAccepted, names.failedView(d))
}
