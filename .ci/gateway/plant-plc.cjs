// The PLC of .ci/gateway/plant-scenario with node-opcua: plant-plc.cjs PORT. Its commands are those of plant_plc.py.
const readline = require("node:readline");
const { OPCUAServer, StatusCodes } = require("node-opcua");

async function main(port) {
  const server = new OPCUAServer({ port, hostname: "127.0.0.1" });
  await server.initialize();
  const space = server.engine.addressSpace;
  const nodes = new Map();
  const commands = {
    start: () => server.start(),
    create(name, dataType, value, milliseconds) {
      if (nodes.has(name)) space.deleteNode(nodes.get(name));
      const variable = { organizedBy: space.rootFolder.objects, browseName: name, nodeId: `s=${name}`, dataType };
      nodes.set(name, space.getOwnNamespace().addVariable(variable));
      commands.set(name, dataType, value, milliseconds);
    },
    set(name, dataType, value, milliseconds) {
      nodes.get(name).setValueFromSource({ dataType, value }, StatusCodes.Good, new Date(milliseconds));
    },
    alarm(text, severity, milliseconds) {
      space.rootFolder.objects.server.raiseEvent("BaseEventType", {
        message: { dataType: "LocalizedText", value: { text } },
        severity: { dataType: "UInt16", value: severity },
        time: { dataType: "DateTime", value: new Date(milliseconds) },
      });
    },
  };
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, ...values] = JSON.parse(line);
    await commands[command](...values);
    console.log("done");
  }
}

main(Number(process.argv[2]));
