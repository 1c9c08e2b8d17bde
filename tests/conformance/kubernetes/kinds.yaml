# An object of each built-in kind that neither the control plane nor `shop.py` makes, and richer ones of some others.
# `decode.py` creates them, and then sets each `status`. Explicit zeros and `false` are there on purpose: protobuf and
# JSON disagree on when to omit them.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Pod
  metadata:
    name: rich
    annotations: {text: "quotes \" \\ <&> \t \u0001 é 🔑", empty: ""}
    finalizers: [example.com/keep]
  spec:
    nodeName: absent
    automountServiceAccountToken: false
    terminationGracePeriodSeconds: 0
    hostAliases: [{ip: 192.0.2.99, hostnames: [a, b]}]
    dnsConfig: {options: [{name: ndots, value: ""}, {name: rotate}]}
    securityContext: {runAsUser: 0, supplementalGroups: [0, 7], seccompProfile: {type: RuntimeDefault}}
    tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: -1}]
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a, ""]}]}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}]
    volumes:
    - {name: empty, emptyDir: {}}
    - {name: settings, configMap: {name: settings, optional: false, items: [{key: a, path: a, mode: 0}]}}
    - name: projected
      projected:
        sources:
        - secret: {name: token}
        - downwardAPI: {items: [{path: cpu, resourceFieldRef: {containerName: main, resource: limits.cpu}}]}
    - name: scratch
      ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1.5Gi}}}}}
    initContainers: [{name: sidecar, image: proxy, restartPolicy: Always}]
    containers:
    - name: main
      image: app
      args: ["", --flag]
      env: [{name: EMPTY, value: ""}, {name: TOKEN, valueFrom: {secretKeyRef: {name: token, key: text}}}]
      envFrom: [{configMapRef: {name: settings}}]
      ports: [{name: http, containerPort: 8080}]
      resources: {limits: {cpu: 1500m, memory: 1e9}, requests: {cpu: "0"}}
      livenessProbe: {httpGet: {port: http, httpHeaders: [{name: Empty, value: ""}]}}
      readinessProbe: {tcpSocket: {port: 8080}}
      startupProbe: {grpc: {port: 9090}}
      lifecycle: {preStop: {sleep: {seconds: 0}}}
      securityContext: {privileged: false, capabilities: {drop: [ALL]}}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: rich}
  immutable: false
  data: {empty: ""}
  binaryData: {a: AP8=, b: ""}
- {apiVersion: v1, kind: Secret, metadata: {name: rich}, type: example.com/kind, data: {bytes: AP8=, empty: ""}}
- apiVersion: v1
  kind: PodTemplate
  metadata: {name: rich}
  template: &template
    metadata: {labels: &labels {app: rich}}
    spec: {containers: [{name: main, image: app}]}
- {apiVersion: v1, kind: ReplicationController, metadata: {name: rich}, spec: {replicas: 0, template: *template}}
- apiVersion: v1
  kind: Service
  metadata: {name: rich}
  spec: {type: LoadBalancer, sessionAffinity: ClientIP, ports: [{name: a, port: 53, protocol: UDP, targetPort: dns}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.99, ports: [{port: 53, protocol: UDP}]}]}}
- apiVersion: v1
  kind: LimitRange
  metadata: {name: rich}
  spec: {limits: [{type: PersistentVolumeClaim, min: {storage: 1Ki}, max: {storage: 1Ei}}]}
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: rich}
  spec:
    hard: {pods: 1k}
    scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [rich]}]}
- apiVersion: events.k8s.io/v1
  kind: Event
  metadata: {name: rich}
  eventTime: "2026-01-02T03:04:05.000060Z"
  series: {count: 2, lastObservedTime: "2026-01-02T03:04:06.000000Z"}
  regarding: {kind: Pod, namespace: rich, name: rich}
  related: {kind: Node, name: absent}
  reportingController: example.com/test
  reportingInstance: one
  action: Test
  reason: Test
  type: Normal
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: rich}
  spec:
    selector: {matchLabels: *labels}
    template: *template
    updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 50%}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: rich}
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}
    maxReplicas: 9
    metrics: [{type: External, external: {metric: {name: queue}, target: {type: AverageValue, averageValue: 500m}}}]
    behavior: {scaleDown: {stabilizationWindowSeconds: 0, tolerance: "0.05"}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: rich}
  spec:
    schedule: 0 0 1 1 *
    timeZone: Etc/UTC
    successfulJobsHistoryLimit: 0
    jobTemplate:
      spec:
        podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: NotIn, values: [-1, 0, 42]}}]}
        template: {spec: {restartPolicy: Never, containers: [{name: main, image: app}]}}
  status: {lastScheduleTime: "2027-01-01T00:00:00Z"}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: rich}
  spec: {minAvailable: 0, selector: {}}
  status: {disruptedPods: {rich: "2026-01-02T03:04:05Z"}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: rich}
  spec:
    tls: [{hosts: [example.com], secretName: rich}]
    rules:
    - host: example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
    - {host: empty.example.com}
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata: {name: rich}
  spec: {controller: example.com/ingress, parameters: {kind: Settings, name: rich}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: rich}
  spec:
    podSelector: {}
    ingress: [{}]
    egress: [{ports: [{port: 80, endPort: 90}], to: [{namespaceSelector: {}}, {ipBlock: {cidr: 192.0.2.0/24}}]}]
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: rich}, value: -7, preemptionPolicy: Never}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  metadata: {name: rich}
  handler: sandbox
  overhead: {podFixed: {memory: 120Mi}}
  scheduling: {nodeSelector: {sandbox: ""}}
- apiVersion: coordination.k8s.io/v1beta1
  kind: LeaseCandidate
  metadata: {name: rich}
  spec: {leaseName: rich, binaryVersion: 1.2.3, strategy: example.com/own, renewTime: "2099-01-02T03:04:05.678901Z"}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: rich}
  provisioner: example.com/disk
  allowVolumeExpansion: false
  allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]}]}]
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttributesClass
  metadata: {name: rich}
  driverName: example.com
  parameters: {a: b}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: rich}, spec: {tokenRequests: [{audience: ""}]}}
- apiVersion: storage.k8s.io/v1
  kind: CSINode
  metadata: {name: node-0}
  spec: {drivers: [{name: example.com, nodeID: zero, allocatable: {count: 0}}]}
- apiVersion: storage.k8s.io/v1
  kind: CSIStorageCapacity
  metadata: {name: rich}
  storageClassName: rich
  capacity: "0"
  nodeTopology: {}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: rich}
  spec:
    attacher: example.com
    nodeName: absent
    source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: example.com, volumeHandle: rich}}}
  status: {attached: false, attachError: {message: busy, time: "2026-01-02T03:04:05Z"}}
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: {name: rich}
  spec:
    selectors: [{cel: {expression: "true"}}]
    config: [{opaque: {driver: example.com, parameters: {list: [1, 2.5, null, {a: false}]}}}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: rich}
  spec: &claim
    devices:
      requests:
      - {name: one, exactly: {deviceClassName: rich}}
      - {name: any, firstAvailable: [{name: all, deviceClassName: rich, allocationMode: All}]}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: rich}, spec: {spec: *claim}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: rich}
  spec:
    driver: example.com
    allNodes: true
    pool: {name: rich, resourceSliceCount: 1}
    devices:
    - name: one
      attributes: {a: {int: 0}, b: {bool: false}, c: {string: ""}, d: {version: 1.2.3}, e: {int: 9007199254740993}}
      capacity: {memory: {value: 80Gi}}
- apiVersion: resource.k8s.io/v1alpha3
  kind: DeviceTaintRule
  metadata: {name: rich}
  spec: {deviceSelector: {driver: example.com}, taint: {key: example.com/hot, effect: NoSchedule}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: rich}
  webhooks: &webhooks
  - name: rich.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: rich, name: absent}, caBundle: AP8=}
    rules: &rules [{operations: [CREATE], apiGroups: [absent.example.com], apiVersions: ["*"], resources: ["*"]}]
    matchConditions: [{name: never, expression: "false"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: rich}
  webhooks: *webhooks
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: rich}
  spec:
    matchConstraints: {resourceRules: *rules}
    variables: [{name: limit, expression: "5"}]
    validations: [{expression: variables.limit > 1, reason: Invalid}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: rich}
  spec: {policyName: rich, validationActions: [Warn, Audit], paramRef: {selector: {}, parameterNotFoundAction: Allow}}
- apiVersion: admissionregistration.k8s.io/v1beta1
  kind: MutatingAdmissionPolicy
  metadata: {name: rich}
  spec:
    matchConstraints: {resourceRules: *rules}
    reinvocationPolicy: Never
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/spec'}]"}}]
- apiVersion: admissionregistration.k8s.io/v1beta1
  kind: MutatingAdmissionPolicyBinding
  metadata: {name: rich}
  spec: {policyName: rich, matchResources: {excludeResourceRules: *rules}}
- apiVersion: storagemigration.k8s.io/v1alpha1
  kind: StorageVersionMigration
  metadata: {name: rich}
  spec: {resource: {version: v1, resource: podtemplates}}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.rich.example.com}
  spec: {group: rich.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 1}
# The API server stores a CRD as v1beta1, which has one schema for all versions if they agree, and one each otherwise.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: sames.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {plural: sames, kind: Same, shortNames: [sm], categories: [rich]}
    versions:
    - &version
      name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}}
      additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .spec.size, priority: 1}]
      selectableFields: [{jsonPath: .spec.colour}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              x-kubernetes-validations: [{rule: self.size < 10}]
              properties:
                size: {type: integer, default: 0, minimum: 0, maximum: 9.5}
                colour: {type: string, enum: [red, ""], nullable: true}
                port: {x-kubernetes-int-or-string: true}
                tags: {type: object, additionalProperties: {type: array, items: {type: string}}}
    - {<<: *version, name: v2, storage: false, deprecated: true}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: others.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: others, kind: Other}
    conversion:
      strategy: Webhook
      webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: rich, name: absent, path: /v}}}
    versions:
    - *version
    - {name: v2, served: false, storage: false, schema: {openAPIV3Schema: {type: object}}}
