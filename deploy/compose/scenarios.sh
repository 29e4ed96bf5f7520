#!/usr/bin/env bash
# Turns the list in SCENARIO into services of compose and routes of the proxy. setup.sh sources this file.

# One item for each scenario: as .env names it, its application id, its service, and that service's port.
entries=() applications=() services=() ports=()

# The variables of the scenario `site-down` or `site-down.toml` begin with SITE_DOWN__.
prefix_of() {
  local name=${1##*/}
  name=${name%.toml} name=${name^^}
  printf '%s__' "${name//[^A-Z0-9]/_}"
}
own_variables() { compgen -e "$(prefix_of "${entries[$1]}")" || true; }

# Gives this shell the variables of the scenario with this number. Call it in a subshell.
enter_scenario() {
  local name
  for name in $(own_variables "$1"); do export "${name##*__}=${!name}"; done
  export SCENARIO=${entries[$1]}
}

read_scenarios() {
  local i id
  mapfile -t entries < <(tr , '\n' <<<"$SCENARIO" | sed -E 's/^[[:blank:]]+|[[:blank:]]+$//g; /^$/d')
  for i in "${!entries[@]}"; do
    # The description of a scenario begins with its name.
    id=$(state-service check "${entries[i]}")
    id=$(enter_scenario "$i" && echo "${APPLICATION_ID:-${id%%[: ]*}}")
    if [[ " ${applications[*]} " == *" $id "* ]]; then die "SCENARIO has two scenarios with the name $id"; fi
    applications+=("$id")
    if [ "$i" = 0 ]; then
      services+=(state-service) ports+=(8080)
    else
      # Docker reuses the address of a stopped container. With a port of its own, a scenario never gets the requests for another one.
      id=${id,,}
      services+=("state-service-${id//./-}") ports+=($((10000 + $(cksum <<<"$id" | cut -d ' ' -f 1) % 20000)))
    fi
  done
}

# Prints what compose.yaml lacks; nothing for one scenario without variables of its own.
print_services() {
  local i name all=${applications[*]}
  if [ "$SCENARIO" = "${entries[0]}" ] && [ -z "$(own_variables 0)" ]; then return; fi
  echo 'services:'
  for i in "${!entries[@]}"; do
    echo "  ${services[i]}:"
    if [ "$i" != 0 ]; then echo '    extends: { file: compose.yaml, service: state-service }'; fi
    cat <<END
    environment:
      SCENARIO: '${entries[i]//\'/\'\'}'
      LISTEN: '[::]:${ports[i]}'
      INSTALLED_SCENARIOS: '${all// /,}'
      NOTIFIER_URL: http://notifier:8090/applications/${applications[i]}
END
    for name in $(own_variables "$i"); do echo "      ${name##*__}: \${$name}"; done
  done
}

# Prints the entries of the map in nginx.conf.
print_upstreams() {
  local i
  for i in "${!entries[@]}"; do echo "\"/scenarios/${applications[i]}\" ${services[i]}:${ports[i]};"; done
}
