# Three servers and an agent, with TLS and ACLs. holdfast-containers(7) is the guide.
#
#   docker compose -f packaging/compose.yaml up -d
#   docker compose -f packaging/compose.yaml exec server1 holdfast status
#
# At the first start, server1 runs "holdfast init" and leaves a join token for each of the others in the volume
# "tokens". Each runs "holdfast join" and deletes its token. Later starts only run holdfastd. The administrator's profile
# is in the volume of server1. The other containers of the network reach Consul's API at agent:8500, with a token.

x-machine: &machine
  image: localhost/holdfast
  pull_policy: never
  user: "100:1000"
  restart: unless-stopped
  command:
    - sh
    - -euc
    - |
      name=$$(hostname) dir=/var/lib/holdfast/machine tokens=/consul/data
      if [ $$name = agent ]; then
          config=$$dir/relay.toml advertise=127.0.0.1
          set -- --set listen.consul=0.0.0.0:8500 --set listen.dns=0.0.0.0:8600
      else
          config=$$dir/holdfastd.toml advertise=$$name
      fi
      umask 077
      # The mark keeps a server1 that has lost its volume from starting a second cluster.
      if [ $$name = server1 ] && [ ! -e $$config ] && [ ! -e $$tokens/initialized ]; then
          made=$$(holdfast init --dir $$dir --advertise $$advertise --json)
          printf %s "$$made" | jq -er '.server_tokens[0]' >$$tokens/server2
          printf %s "$$made" | jq -er '.server_tokens[1]' >$$tokens/server3
          printf %s "$$made" | jq -er .agent_token >$$tokens/agent
          touch $$tokens/initialized
      fi
      if [ ! -e $$config ] || [ -e $$tokens/$$name ]; then
          timeout 60 sh -c "until [ -s $$tokens/$$name ]; do sleep 0.2; done" ||
              { echo "$$name needs a token from \"holdfast join-token\" in $$tokens/$$name" >&2; exit 1; }
          holdfast join --dir $$dir --advertise $$advertise $$tokens/$$name
          rm $$tokens/$$name
      fi
      exec holdfastd -c $$config "$$@"

services:
  server1:
    <<: *machine
    build:
      context: ..
      dockerfile: packaging/Containerfile
    hostname: server1
    ports: ["127.0.0.1:4646:4646"]
    volumes: ["server1:/var/lib/holdfast", "tokens:/consul/data"]
  server2:
    <<: *machine
    hostname: server2
    depends_on: [server1]
    volumes: ["server2:/var/lib/holdfast", "tokens:/consul/data"]
  server3:
    <<: *machine
    hostname: server3
    depends_on: [server1]
    volumes: ["server3:/var/lib/holdfast", "tokens:/consul/data"]
  agent:
    <<: *machine
    hostname: agent
    depends_on: [server1]
    volumes: ["agent:/var/lib/holdfast", "tokens:/consul/data"]

volumes:
  server1:
  server2:
  server3:
  agent:
  tokens:
